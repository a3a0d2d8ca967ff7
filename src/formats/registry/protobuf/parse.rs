//! Parses the text of a `.proto` file: proto2, proto3 and editions.

use std::collections::{HashMap, HashSet};

use super::file::{
    Constant, Enum, EnumValue, Extension, Field, FieldType, Import, ImportKind, Label, Message, Method, MethodMessage,
    NumberRange, Oneof, ProtoFile, ProtoOption, RangeOptions, Scalar, Service, Syntax,
};
use super::tokens::{Token, TokenKind, tokens};
use crate::error::SchemaParseError;

/// Maximum nesting depth of messages.
const MAX_DEPTH: usize = 32;
/// The largest valid field number.
const MAX_NUMBER: i32 = (1 << 29) - 1;

impl ProtoFile {
    /// Parses `.proto` source text.
    ///
    /// # Errors
    /// Returns a message that includes the line number.
    pub fn parse(text: &str) -> Result<ProtoFile, SchemaParseError> {
        let tokens = tokens(text)?;
        let mut parser = Parser { tokens, position: 0, is_proto3: false, is_edition: false };
        let file = parser.file();
        file.map_err(|problem| SchemaParseError(format!("line {}: {problem}", parser.line())))
    }
}

struct Parser {
    tokens: Vec<Token>,
    position: usize,
    is_proto3: bool,
    is_edition: bool,
}

impl Parser {
    fn line(&self) -> usize {
        let last = self.tokens.get(self.position.saturating_sub(1)).or(self.tokens.last());
        last.map_or(1, |token| token.line)
    }

    fn peek(&self) -> Option<&TokenKind> {
        self.tokens.get(self.position).map(|token| &token.kind)
    }

    fn doc(&self) -> String {
        self.tokens.get(self.position).map(|token| token.doc.clone()).unwrap_or_default()
    }

    /// Appends the previous token's trailing comment to `doc`.
    fn with_trailing(&self, mut doc: String) -> String {
        let last = self.position.checked_sub(1).and_then(|last| self.tokens.get(last));
        let trailing = last.map(|token| token.trailing_comment.as_str()).unwrap_or_default();
        if !doc.is_empty() && !trailing.is_empty() {
            doc.push('\n');
        }
        doc + trailing
    }

    fn next(&mut self) -> Result<TokenKind, String> {
        let token = self.tokens.get(self.position).ok_or("unexpected end of input")?;
        self.position += 1;
        Ok(token.kind.clone())
    }

    fn eat_sign(&mut self, sign: char) -> bool {
        let is_next = self.peek() == Some(&TokenKind::Sign(sign));
        self.position += usize::from(is_next);
        is_next
    }

    fn eat_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.peek(), Some(TokenKind::Word(next)) if next == word);
        self.position += usize::from(is_next);
        is_next
    }

    fn expect_sign(&mut self, sign: char) -> Result<(), String> {
        match self.next()? {
            TokenKind::Sign(next) if next == sign => Ok(()),
            other => Err(format!("expected {sign:?}, found {}", shown(&other))),
        }
    }

    fn word(&mut self) -> Result<String, String> {
        match self.next()? {
            TokenKind::Word(word) => Ok(word),
            other => Err(format!("expected a name, found {}", shown(&other))),
        }
    }

    fn name(&mut self) -> Result<String, String> {
        let name = self.word()?;
        if name.contains('.') { Err(format!("{name} is not a simple name")) } else { Ok(name) }
    }

    fn text(&mut self) -> Result<Vec<u8>, String> {
        let TokenKind::Text(mut text) = self.next()? else { return Err("expected a quoted string".to_owned()) };
        while let Some(TokenKind::Text(more)) = self.peek() {
            text.extend_from_slice(more);
            self.position += 1;
        }
        Ok(text)
    }

    fn utf8(&mut self) -> Result<String, String> {
        String::from_utf8(self.text()?).map_err(|_| "a string is not UTF-8".to_owned())
    }

    /// Parses a decimal, hexadecimal (`0x`) or octal (leading `0`) integer, with an optional minus sign.
    fn integer(&mut self) -> Result<i32, String> {
        let sign = if self.eat_sign('-') { "-" } else { "" };
        match self.next()? {
            TokenKind::Number(number) => {
                let (digits, radix) = match number.strip_prefix("0x").or_else(|| number.strip_prefix("0X")) {
                    Some(hex) => (hex, 16),
                    None if number.len() > 1 && number.starts_with('0') => (&number[1..], 8),
                    None => (number.as_str(), 10),
                };
                i32::from_str_radix(&format!("{sign}{digits}"), radix)
                    .map_err(|_| format!("{sign}{number} is not an int32"))
            }
            other => Err(format!("expected a number, found {}", shown(&other))),
        }
    }

    fn file(&mut self) -> Result<ProtoFile, String> {
        let mut file = ProtoFile::default();
        if self.eat_word("syntax") {
            self.expect_sign('=')?;
            file.syntax = match self.utf8()?.as_str() {
                "proto2" => Syntax::Proto2,
                "proto3" => Syntax::Proto3,
                other => return Err(format!("syntax is {other:?}: it must be \"proto2\" or \"proto3\"")),
            };
            self.expect_sign(';')?;
        } else if self.eat_word("edition") {
            self.expect_sign('=')?;
            file.syntax = Syntax::Edition(self.utf8()?);
            self.expect_sign(';')?;
        }
        self.is_proto3 = file.syntax == Syntax::Proto3;
        self.is_edition = matches!(file.syntax, Syntax::Edition(_));

        while self.peek().is_some() {
            let doc = self.doc();
            if self.eat_sign(';') {
                continue;
            }
            self.skip_visibility();
            match self.word()?.as_str() {
                "package" => {
                    file.package = self.word()?;
                    self.expect_sign(';')?;
                }
                "import" => {
                    let kind = match (self.eat_word("public"), self.eat_word("weak")) {
                        (true, _) => Some(ImportKind::Public),
                        (_, true) => Some(ImportKind::Weak),
                        _ => {
                            // Editions allow `import option`, which is treated as a plain import.
                            self.eat_word("option");
                            None
                        }
                    };
                    file.imports.push(Import { path: self.utf8()?, kind });
                    self.expect_sign(';')?;
                }
                "option" => file.options.push(self.option_line()?),
                "message" => file.messages.push(self.message(doc, 0)?),
                "enum" => file.enums.push(self.enum_type(doc)?),
                "service" => file.services.push(self.service(doc)?),
                "extend" => {
                    let extension = self.extension(&mut file.messages, 0)?;
                    file.extensions.push(extension);
                }
                other => return Err(format!("{other} is not a valid top-level statement")),
            }
        }

        Ok(file)
    }

    /// Skips Edition 2024's `export` or `local` before a message or an enum. Visibility does not affect the encoding.
    fn skip_visibility(&mut self) {
        let word = |offset: usize| match self.tokens.get(self.position + offset).map(|token| &token.kind) {
            Some(TokenKind::Word(word)) => Some(word.as_str()),
            _ => None,
        };
        // Without a third word, this is a field whose type is named `local` or `export`.
        let is_modifier =
            matches!((word(0), word(1), word(2)), (Some("export" | "local"), Some("message" | "enum"), Some(_)));
        self.position += usize::from(is_modifier && self.is_edition);
    }

    fn option_line(&mut self) -> Result<ProtoOption, String> {
        let option = self.option()?;
        self.expect_sign(';')?;
        Ok(option)
    }

    /// Parses `name = value`, where parentheses in the name mark a custom option.
    fn option(&mut self) -> Result<ProtoOption, String> {
        let mut name = String::new();
        loop {
            match self.next()? {
                TokenKind::Word(word) => name.push_str(&word),
                TokenKind::Sign('(') => {
                    name.push('(');
                    name.push_str(&self.word()?);
                    self.expect_sign(')')?;
                    name.push(')');
                }
                TokenKind::Sign('=') => break,
                TokenKind::Sign('.') => name.push('.'),
                other => return Err(format!("{} is not a valid option name", shown(&other))),
            }
        }
        Ok(ProtoOption { name, value: self.constant()? })
    }

    /// Parses an option's value. A message literal is kept as text, with its tokens separated by spaces.
    fn constant(&mut self) -> Result<Constant, String> {
        let sign = if self.eat_sign('-') { "-" } else { "" };
        match self.peek() {
            Some(TokenKind::Text(_)) => self.text().map(Constant::Text),
            Some(TokenKind::Sign('{')) => {
                self.position += 1;
                let mut body = String::new();
                let mut depth = 1;
                loop {
                    let token = self.next()?;
                    depth += match token {
                        TokenKind::Sign('{') => 1,
                        TokenKind::Sign('}') => -1,
                        _ => 0,
                    };

                    if depth == 0 {
                        return Ok(Constant::Message(body));
                    }
                    if !body.is_empty() {
                        body.push(' ');
                    }
                    body.push_str(&shown(&token));
                }
            }
            _ => match self.next()? {
                TokenKind::Number(number) => Ok(Constant::Number(format!("{sign}{number}"))),
                TokenKind::Word(word) => Ok(Constant::Word(format!("{sign}{word}"))),
                other => Err(format!("{} is not a valid option value", shown(&other))),
            },
        }
    }

    fn inline_options(&mut self) -> Result<Vec<ProtoOption>, String> {
        let mut options = Vec::new();
        if self.eat_sign('[') {
            loop {
                options.push(self.option()?);
                if self.eat_sign(']') {
                    break;
                }
                self.expect_sign(',')?;
            }
        }
        Ok(options)
    }

    fn message(&mut self, doc: String, depth: usize) -> Result<Message, String> {
        let name = self.name()?;
        self.message_body(name, doc, depth)
    }

    fn message_body(&mut self, name: String, doc: String, depth: usize) -> Result<Message, String> {
        if depth > MAX_DEPTH {
            return Err(format!("messages are nested more than {MAX_DEPTH} deep"));
        }

        let mut message = Message { name, doc, ..Message::default() };
        self.expect_sign('{')?;
        while !self.eat_sign('}') {
            let doc = self.doc();
            if self.eat_sign(';') {
                continue;
            }

            self.skip_visibility();

            // A field's type may be named like a keyword, so look ahead to tell them apart.
            let keyword = match self.peek() {
                Some(TokenKind::Word(word)) => word.clone(),
                _ => String::new(),
            };
            let third_token = self.tokens.get(self.position + 2).map(|token| &token.kind);
            let has_braces = third_token == Some(&TokenKind::Sign('{'));

            match keyword.as_str() {
                "message" if has_braces => {
                    self.position += 1;
                    message.messages.push(self.message(doc, depth + 1)?);
                }
                "enum" if has_braces => {
                    self.position += 1;
                    message.enums.push(self.enum_type(doc)?);
                }
                "extend" if has_braces => {
                    self.position += 1;
                    let extension = self.extension(&mut message.messages, depth)?;
                    message.extensions.push(extension);
                }
                "oneof" if has_braces => {
                    self.position += 1;
                    self.oneof(&mut message, doc, depth)?;
                }
                "option" => {
                    self.position += 1;
                    message.options.push(self.option_line()?);
                }
                "reserved" if third_token != Some(&TokenKind::Sign('=')) => {
                    self.position += 1;
                    self.reserved(&mut message.reserved, &mut message.reserved_names)?;
                }
                "extensions" if third_token != Some(&TokenKind::Sign('=')) => {
                    self.position += 1;
                    let first = message.extension_ranges.len();
                    loop {
                        message.extension_ranges.push(self.range()?);
                        if !self.eat_sign(',') {
                            break;
                        }
                    }
                    let options = self.inline_options()?;
                    if !options.is_empty() {
                        message
                            .range_options
                            .push(RangeOptions { range_indexes: first..message.extension_ranges.len(), options });
                    }
                    self.expect_sign(';')?;
                }
                _ => {
                    let field = self.field(doc, None, &mut message.messages, depth)?;
                    message.fields.push(field);
                }
            }
        }

        message.check_size()?;
        check(&message)?;
        Ok(message)
    }

    fn oneof(&mut self, message: &mut Message, doc: String, depth: usize) -> Result<(), String> {
        let index = message.oneofs.len();
        message.oneofs.push(Oneof { name: self.name()?, doc, options: Vec::new() });
        self.expect_sign('{')?;

        while !self.eat_sign('}') {
            let doc = self.doc();
            if self.eat_sign(';') {
                continue;
            }
            if self.eat_word("option") {
                let option = self.option_line()?;
                message.oneofs[index].options.push(option);
                continue;
            }

            let field = self.field(doc, Some(index), &mut message.messages, depth)?;
            if field.label.is_some() {
                return Err(format!("field {} in a oneof has a label: omit it", field.name));
            }
            message.fields.push(field);
        }
        Ok(())
    }

    fn field(
        &mut self,
        doc: String,
        oneof: Option<usize>,
        messages: &mut Vec<Message>,
        depth: usize,
    ) -> Result<Field, String> {
        let mut word = self.word()?;
        let label = match word.as_str() {
            "optional" => Some(Label::Optional),
            "required" => Some(Label::Required),
            "repeated" => Some(Label::Repeated),
            _ => None,
        };
        // An unlabeled field's type may be named like a label.
        let label = if self.peek() == Some(&TokenKind::Sign('=')) { None } else { label };
        if label.is_some() {
            word = self.word()?;
        }

        if word == "group" && matches!(self.peek(), Some(TokenKind::Word(_))) {
            let name = self.name()?;
            // Stored schemas may contain `group Name name = 1;` in an extension, with the message defined separately.
            let has_body = self.eat_sign('=');
            if !has_body {
                self.name()?;
                self.expect_sign('=')?;
            }
            let number = self.integer()?;
            let options = self.inline_options()?;
            if has_body {
                messages.push(self.message_body(name.clone(), doc.clone(), depth + 1)?);
            } else {
                self.expect_sign(';')?;
            }
            let kind = FieldType::Group(name.clone());
            return Ok(Field { name: name.to_lowercase(), number, label, kind, oneof, doc, options });
        }

        let kind = if word == "map" && self.eat_sign('<') {
            let key = self.word()?;
            let is_key = |key: &Scalar| !matches!(key, Scalar::Double | Scalar::Float | Scalar::Bytes);
            let key =
                Scalar::named(&key).filter(is_key).ok_or_else(|| format!("a map cannot have {key} as its key"))?;
            self.expect_sign(',')?;
            let value = kind(&self.word()?);
            self.expect_sign('>')?;
            FieldType::Map(key, Box::new(value))
        } else {
            kind(&word)
        };

        let name = self.name()?;
        self.expect_sign('=')?;
        let number = self.integer()?;
        let options = self.inline_options()?;
        self.expect_sign(';')?;

        if !(1..=MAX_NUMBER).contains(&number) || (19_000..20_000).contains(&number) {
            return Err(format!(
                "field {name} has the number {number}: it must be 1 to {MAX_NUMBER}, without 19000 to 19999"
            ));
        }
        if self.is_proto3 && label == Some(Label::Required) {
            return Err(format!("field {name} is required: proto3 has only optional and repeated fields"));
        }

        let doc = self.with_trailing(doc);
        Ok(Field { name, number, label, kind, oneof, doc, options })
    }

    fn extension(&mut self, messages: &mut Vec<Message>, depth: usize) -> Result<Extension, String> {
        let extendee = self.word()?;
        let mut fields = Vec::new();
        self.expect_sign('{')?;
        while !self.eat_sign('}') {
            let doc = self.doc();
            if !self.eat_sign(';') {
                fields.push(self.field(doc, None, messages, depth)?);
            }
        }
        Ok(Extension { extendee, fields })
    }

    fn range(&mut self) -> Result<NumberRange, String> {
        let first = self.integer()?;
        if !self.eat_word("to") {
            return Ok(NumberRange { first, last: first });
        }
        let last = if self.eat_word("max") { MAX_NUMBER } else { self.integer()? };
        if last < first {
            Err(format!("{first} to {last} is not a valid range"))
        } else {
            Ok(NumberRange { first, last })
        }
    }

    fn reserved(&mut self, ranges: &mut Vec<NumberRange>, names: &mut Vec<String>) -> Result<(), String> {
        loop {
            match self.peek() {
                Some(TokenKind::Text(_)) => names.push(self.utf8()?),
                Some(TokenKind::Word(_)) => names.push(self.name()?),
                _ => ranges.push(self.range()?),
            }
            if !self.eat_sign(',') {
                return self.expect_sign(';');
            }
        }
    }

    fn enum_type(&mut self, doc: String) -> Result<Enum, String> {
        let mut enum_def = Enum { name: self.name()?, doc, ..Enum::default() };
        self.expect_sign('{')?;
        while !self.eat_sign('}') {
            let doc = self.doc();
            if self.eat_sign(';') {
                continue;
            }

            // A constant may be named `option` or `reserved`, so look ahead for its equals sign.
            let is_value = self.tokens.get(self.position + 1).map(|token| &token.kind) == Some(&TokenKind::Sign('='));
            if !is_value && self.eat_word("option") {
                enum_def.options.push(self.option_line()?);
            } else if !is_value && self.eat_word("reserved") {
                self.reserved(&mut enum_def.reserved, &mut enum_def.reserved_names)?;
            } else {
                let name = self.name()?;
                self.expect_sign('=')?;
                let number = self.integer()?;
                let options = self.inline_options()?;
                self.expect_sign(';')?;
                let doc = self.with_trailing(doc);
                enum_def.values.push(EnumValue { name, number, doc, options });
            }
        }

        let name = &enum_def.name;
        match enum_def.values.first() {
            None => Err(format!("enum {name} has no constants")),
            Some(first) if self.is_proto3 && first.number != 0 => Err(format!(
                "enum {name} begins with {} = {}: in proto3 the first constant is 0",
                first.name, first.number
            )),
            Some(_) => Ok(enum_def),
        }
    }

    fn service(&mut self, doc: String) -> Result<Service, String> {
        let mut service = Service { name: self.name()?, doc, ..Service::default() };
        self.expect_sign('{')?;
        while !self.eat_sign('}') {
            let doc = self.doc();
            if self.eat_sign(';') {
                continue;
            }

            if self.eat_word("option") {
                service.options.push(self.option_line()?);
                continue;
            }
            if !self.eat_word("rpc") {
                return Err(format!("service {} may contain only rpc and option statements", service.name));
            }

            let mut method = Method { name: self.name()?, doc, ..Method::default() };
            method.request = self.method_message()?;
            if !self.eat_word("returns") {
                return Err(format!("rpc {} has no returns", method.name));
            }
            method.response = self.method_message()?;

            if !self.eat_sign(';') {
                self.expect_sign('{')?;
                while !self.eat_sign('}') {
                    if self.eat_word("option") {
                        method.options.push(self.option_line()?);
                    } else {
                        self.expect_sign(';')?;
                    }
                }
            }
            service.methods.push(method);
        }

        Ok(service)
    }

    fn method_message(&mut self) -> Result<MethodMessage, String> {
        self.expect_sign('(')?;
        let mut name = self.word()?;
        let is_stream = name == "stream" && self.peek() != Some(&TokenKind::Sign(')'));
        if is_stream {
            name = self.word()?;
        }
        self.expect_sign(')')?;
        Ok(MethodMessage { type_name: name, is_stream })
    }
}

fn kind(word: &str) -> FieldType {
    Scalar::named(word).map_or_else(|| FieldType::Named(word.to_owned()), FieldType::Scalar)
}

/// Checks that the numbers and names of fields are unique and not reserved.
fn check(message: &Message) -> Result<(), String> {
    let name = &message.name;
    let mut numbers = HashMap::new();
    let mut names = HashSet::new();

    for field in &message.fields {
        if let Some(other) = numbers.insert(field.number, &field.name) {
            let one = &field.name;
            let number = field.number;
            return Err(format!("fields {other} and {one} of message {name} both have the number {number}"));
        }
        if !names.insert(&field.name) {
            return Err(format!("message {name} has field {} twice", field.name));
        }
        let is_reserved = message.reserved.iter().any(|range| range.contains(field.number));
        if is_reserved || message.reserved_names.contains(&field.name) {
            return Err(format!("field {} = {} of message {name} is reserved", field.name, field.number));
        }
    }
    Ok(())
}

/// Formats a token as source text.
fn shown(token: &TokenKind) -> String {
    match token {
        TokenKind::Word(word) => word.clone(),
        TokenKind::Number(number) => number.clone(),
        TokenKind::Text(text) => super::text::quoted(text),
        TokenKind::Sign(sign) => sign.to_string(),
    }
}
