//! Chooses the branch of a union for a value.

use super::{Avro, Datum, EncodeResult, MAX_ATTEMPTS, Type, TypeCoercion, Writer, long};

impl<'a> Writer<'a> {
    /// Writes a union value. Prefers a branch selected by name (the object's class name or a struct field name), then
    /// the first branch that accepts the value without conversion, then the first branch that accepts it with
    /// conversion.
    pub(super) fn union(&mut self, id: usize, branches: &'a [usize], datum: Datum<'_>) -> EncodeResult {
        let nodes = self.nodes;
        let start = self.out.len();
        let coercion = self.coercion;
        let null_index = branches.iter().position(|branch_id| matches!(nodes[*branch_id].kind, Type::Null));
        let has_choice = branches.len() > 1 + usize::from(null_index.is_some());

        let write_branch = |this: &mut Self, index: usize, datum: Datum<'_>| {
            // Discard the output of a previous attempt.
            this.out.truncate(start);
            if this.schema_type == Avro {
                long(this.out, index as i64);
            }
            this.value(branches[index], datum)
        };

        match (null_index, datum) {
            (Some(index), Datum::Null) => return write_branch(self, index, datum),
            (_, Datum::Choices(choices)) => {
                return choices.each(&mut |index, datum| match index {
                    Datum::Int(index) if (0..branches.len() as i128).contains(&index) => {
                        write_branch(self, index as usize, datum)
                    }
                    _ => Err(self.misfit(id, datum)),
                });
            }
            _ if has_choice && coercion == TypeCoercion::AsInferred => return Err(self.misfit(id, datum)),
            (_, Datum::Map(parts, class)) if has_choice => {
                let branch_index = |name: &str| {
                    let names = || branches.iter().map(|branch_id| nodes[*branch_id].name.as_str());
                    names()
                        .position(|candidate| candidate == name)
                        .or_else(|| names().position(|candidate| candidate.rsplit('.').next() == Some(name)))
                };
                if !class.is_empty()
                    && let Some(index) = branch_index(class)
                {
                    return write_branch(self, index, datum);
                }

                // A scan returns a union as a struct with one field per branch, of which at most one is non-null.
                let mut field_count = 0;
                let mut non_null_count = 0;
                let as_struct = parts.each(&mut |name, part| {
                    let index =
                        if let Datum::Text(name) = name { branch_index(name) } else { None }.ok_or_else(String::new)?;
                    let is_null = matches!(part, Datum::Null);
                    field_count += 1;
                    non_null_count += usize::from(!is_null);
                    if is_null { Ok(()) } else { write_branch(self, index, part) }
                });
                match (as_struct.is_ok() && self.schema_type == Avro, non_null_count, null_index) {
                    (true, 1, _) => return Ok(()),
                    (true, 0, Some(index)) if field_count > 0 => return write_branch(self, index, Datum::Null),
                    _ => {}
                }
            }
            _ => {}
        }

        let is_nested = matches!(datum, Datum::List(_) | Datum::Map(..));
        let mut branch_error = None;
        let skips_own_type = !has_choice || coercion == TypeCoercion::None;
        for attempt in [TypeCoercion::None, coercion].into_iter().skip(usize::from(skips_own_type)) {
            for index in (0..branches.len()).filter(|index| Some(*index) != null_index) {
                self.coercion = attempt;
                let written = write_branch(self, index, datum);
                self.coercion = coercion;
                let Err(problem) = written else { return Ok(()) };
                // Backtracking through nested unions can take exponential time, so the failed attempts are limited.
                self.attempts += usize::from(is_nested && has_choice);
                if self.attempts > MAX_ATTEMPTS {
                    return Err(problem);
                }
                // An error from inside a branch is more informative than a list of all branch types.
                if attempt == coercion && !problem.starts_with(" is ") {
                    branch_error.get_or_insert(problem);
                }
            }
        }

        match (null_index, datum) {
            // pandas uses NaN for a missing value of any type.
            (Some(index), Datum::Float(number)) if number.is_nan() && coercion == TypeCoercion::Lossless => {
                write_branch(self, index, Datum::Null)
            }
            _ => Err(branch_error.unwrap_or_else(|| self.misfit(id, datum))),
        }
    }
}
