//! Kafka's sticky task assignor for streams groups.
//!
//! 1. An active task stays with its previous owner, if that member is below its quota.
//! 2. Otherwise, it goes to a member with local state for it: a standby task, or state that the instance found on disk.
//! 3. Otherwise, it goes to the least loaded thread of the process with the fewest tasks per thread.
//! 4. Standby tasks follow the same order, but never go to a process that already has the task.
//!
//! A member's quota is an equal share of the tasks, rounded up. Whenever a member reaches it, the quota is recomputed
//! for the remaining members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tasks::{StreamsTaskAssignment, StreamsTaskId};

/// The assignor's input for one member.
#[derive(Debug, Clone, Default)]
pub struct StreamsAssignorMember {
    /// The ID of the member's process.
    pub process_id: String,
    /// The member's previous target assignment.
    pub previous_assignment: StreamsTaskAssignment,
    /// The sum of the restored changelog offsets for each task with local state, including tasks that the member does
    /// not run.
    pub restored_offsets: BTreeMap<StreamsTaskId, i64>,
}

/// Assigns the tasks of each subtopology to members. Only `stateful` subtopologies get standby tasks.
pub fn assign(
    members: &BTreeMap<String, StreamsAssignorMember>,
    subtopologies: &BTreeMap<Arc<str>, i32>,
    stateful: &BTreeSet<Arc<str>>,
    standbys: usize,
) -> BTreeMap<String, StreamsTaskAssignment> {
    let subtopology_tasks = |(subtopology, count): (&Arc<str>, &i32)| {
        let subtopology = subtopology.clone();
        (0..*count).map(move |partition| StreamsTaskId { subtopology: subtopology.clone(), partition })
    };
    let mut tasks: Vec<StreamsTaskId> = subtopologies.iter().flat_map(subtopology_tasks).collect();
    // Sort by partition first, which interleaves the tasks of different subtopologies.
    tasks.sort_by(|one, other| (one.partition, &one.subtopology).cmp(&(other.partition, &other.subtopology)));
    if members.is_empty() {
        return BTreeMap::new();
    }
    let mut builder = TaskAssignmentBuilder::new(members);

    builder.quota = StreamsTaskQuota::new(tasks.len(), members.len());
    // To avoid restoring state, prefer a task's previous owner, then a member that has local state for it.
    let unassigned = tasks.iter().filter(|task| !builder.assign_active_to_owner(task)).collect::<Vec<_>>();
    let mut unassigned: Vec<&StreamsTaskId> =
        unassigned.into_iter().filter(|task| !builder.assign_by_local_state(task, TaskRole::Active)).collect();
    unassigned.sort();
    for task in unassigned {
        builder.assign_to_least_loaded(task, TaskRole::Active);
    }

    let stateful_tasks = tasks.iter().rev().filter(|task| stateful.contains(&task.subtopology));
    let stateful_tasks: Vec<&StreamsTaskId> = stateful_tasks.collect();
    // The standby quota includes the active tasks.
    builder.quota = StreamsTaskQuota::new(tasks.len() + stateful_tasks.len() * standbys, members.len());
    builder.quota.fill(builder.members.values().map(|member| member.count()));
    for task in stateful_tasks {
        for _ in 0..standbys {
            if !builder.assign_standby_to_owner(task) && !builder.assign_by_local_state(task, TaskRole::Standby) {
                builder.assign_to_least_loaded(task, TaskRole::Standby);
            }
        }
    }
    builder.members.into_iter().map(|(id, member)| (id.to_owned(), member.tasks)).collect()
}

/// The per-member task quota, computed from the remaining tasks and the members that are not yet full.
#[derive(Debug, Default)]
struct StreamsTaskQuota {
    tasks: usize,
    members: usize,
    per_member: usize,
}

impl StreamsTaskQuota {
    fn new(tasks: usize, members: usize) -> StreamsTaskQuota {
        StreamsTaskQuota { tasks, members, per_member: tasks.div_ceil(members.max(1)) }
    }

    /// Recomputes the quota for the other members if a member with `count` tasks has just reached it.
    fn update_if_reached(&mut self, count: usize) {
        if count == self.per_member && self.members > 0 {
            self.tasks = self.tasks.saturating_sub(count);
            self.members -= 1;
            self.per_member = self.tasks.div_ceil(self.members.max(1));
        }
    }

    fn fill(&mut self, counts: impl Iterator<Item = usize>) {
        let mut counts: Vec<usize> = counts.collect();
        counts.sort_unstable_by(|one, other| other.cmp(one));
        counts.into_iter().for_each(|count| self.update_if_reached(count));
    }
}

#[derive(Debug)]
struct StreamsMemberTasks<'a> {
    process_id: &'a str,
    tasks: StreamsTaskAssignment,
}

impl StreamsMemberTasks<'_> {
    fn count(&self) -> usize {
        self.tasks.active.len() + self.tasks.standby.len()
    }

    fn has(&self, task: &StreamsTaskId) -> bool {
        self.tasks.active.contains(task) || self.tasks.standby.contains(task)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskRole {
    Active,
    Standby,
}

/// A process's tasks per thread, as a fraction.
#[derive(Debug, Clone, Copy)]
struct ProcessLoad {
    tasks: usize,
    threads: usize,
}

/// A member's local state for a task.
#[derive(Debug)]
struct LocalState<'a> {
    was_standby: bool,
    restored_offset: i64,
    member_id: &'a str,
}

#[derive(Debug)]
struct TaskAssignmentBuilder<'a> {
    members: BTreeMap<&'a str, StreamsMemberTasks<'a>>,
    previous_owners: BTreeMap<&'a StreamsTaskId, &'a str>,
    /// The members that have local state for each task: previous standbys first, then by descending restored offset.
    local_states: BTreeMap<&'a StreamsTaskId, Vec<LocalState<'a>>>,
    quota: StreamsTaskQuota,
}

impl<'a> TaskAssignmentBuilder<'a> {
    fn new(members: &'a BTreeMap<String, StreamsAssignorMember>) -> TaskAssignmentBuilder<'a> {
        let mut previous_owners = BTreeMap::new();
        let mut local_states = BTreeMap::<&StreamsTaskId, Vec<LocalState<'_>>>::new();
        for (id, member) in members {
            previous_owners.extend(member.previous_assignment.active.iter().map(|task| (task, id.as_str())));
            for task in member.previous_assignment.standby.iter() {
                let offset = member.restored_offsets.get(task).copied().unwrap_or(0);
                local_states.entry(task).or_default().push(LocalState {
                    was_standby: true,
                    restored_offset: offset,
                    member_id: id,
                });
            }
            for (task, offset) in
                member.restored_offsets.iter().filter(|(task, _)| !member.previous_assignment.standby.contains(task))
            {
                local_states.entry(task).or_default().push(LocalState {
                    was_standby: false,
                    restored_offset: *offset,
                    member_id: id,
                });
            }
        }

        // Put the best candidates first: members with a standby task, then those with the highest restored offset.
        for holders in local_states.values_mut() {
            holders.sort_by_key(|state| Reverse((state.was_standby, state.restored_offset)));
        }

        let members = members.iter().map(|(id, member)| {
            let tasks =
                StreamsMemberTasks { process_id: member.process_id.as_str(), tasks: StreamsTaskAssignment::default() };
            (id.as_str(), tasks)
        });
        TaskAssignmentBuilder {
            members: members.collect(),
            previous_owners,
            local_states,
            quota: StreamsTaskQuota::default(),
        }
    }

    fn load(&self, process: &str) -> ProcessLoad {
        let threads = self.members.values().filter(|member| member.process_id == process);
        let mut load = ProcessLoad { tasks: 0, threads: 0 };
        for member in threads {
            load.tasks += member.count();
            load.threads += 1;
        }
        load
    }

    fn process_has(&self, process: &str, task: &StreamsTaskId) -> bool {
        self.members.values().any(|member| member.process_id == process && member.has(task))
    }

    fn add_task(&mut self, id: &str, task: &StreamsTaskId, role: TaskRole) {
        let Some(member) = self.members.get_mut(id) else { return };
        let tasks = match role {
            TaskRole::Active => &mut member.tasks.active,
            TaskRole::Standby => &mut member.tasks.standby,
        };
        tasks.insert(task.clone());
        let count = member.count();
        self.quota.update_if_reached(count);
    }

    fn has_room(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| member.count() < self.quota.per_member)
    }

    /// Assigns an active task to its previous owner, if that member is below its quota. Returns whether it was
    /// assigned.
    fn assign_active_to_owner(&mut self, task: &StreamsTaskId) -> bool {
        let owner = self.previous_owners.get(task).copied().filter(|owner| self.has_room(owner));
        owner.map(|owner| self.add_task(owner, task, TaskRole::Active)).is_some()
    }

    /// Assigns a standby task to the previous owner of the active task, if possible. Returns whether it was assigned.
    fn assign_standby_to_owner(&mut self, task: &StreamsTaskId) -> bool {
        let owner = self.previous_owners.get(task).copied().filter(|owner| self.has_room(owner));
        let owner = owner.filter(|owner| {
            let process = self.members.get(owner).map_or("", |member| member.process_id);
            !self.process_has(process, task)
        });
        owner.map(|owner| self.add_task(owner, task, TaskRole::Standby)).is_some()
    }

    /// Assigns a task to the least loaded member that has local state for it. Returns whether it was assigned.
    fn assign_by_local_state(&mut self, task: &StreamsTaskId, role: TaskRole) -> bool {
        let mut best: Option<(ProcessLoad, usize, &str)> = None;
        for LocalState { member_id: id, .. } in self.local_states.get(task).into_iter().flatten() {
            let Some(member) = self.members.get(id) else { continue };
            if role == TaskRole::Standby && self.process_has(member.process_id, task) {
                continue;
            }

            let load = self.load(member.process_id);
            let count = member.count();
            let is_better =
                best.is_none_or(|(best_load, best_count, _)| is_less(load, best_load) && count < best_count);
            if is_better {
                best = Some((load, count, id));
            }
        }

        let Some(id) = best.map(|(.., id)| id).filter(|id| self.has_room(id)) else { return false };
        self.add_task(id, task, role);
        true
    }

    /// Assigns a task to the least loaded member. A standby task is skipped if every process already has that task.
    fn assign_to_least_loaded(&mut self, task: &StreamsTaskId, role: TaskRole) {
        let processes: BTreeSet<&str> = self.members.values().map(|member| member.process_id).collect();
        let mut least_loaded: Option<(ProcessLoad, &str)> = None;
        for process in
            processes.into_iter().filter(|process| role == TaskRole::Active || !self.process_has(process, task))
        {
            let load = self.load(process);
            if least_loaded.is_none_or(|(known, _)| is_less(load, known)) {
                least_loaded = Some((load, process));
            }
        }

        let Some((_, process)) = least_loaded else {
            return tracing::warn!(
                subtopology = &*task.subtopology,
                partition = task.partition,
                "a task gets no further standby task: more processes would be needed"
            );
        };

        // A process may run several members, one per stream thread.
        let threads = self.members.iter().filter(|(_, member)| member.process_id == process);
        if let Some(id) = threads.min_by_key(|(_, member)| member.count()).map(|(id, _)| *id) {
            self.add_task(id, task, role);
        }
    }
}

/// Returns whether the first load, in tasks per thread, is lower than the second.
fn is_less(load: ProcessLoad, other_load: ProcessLoad) -> bool {
    load.tasks * other_load.threads < other_load.tasks * load.threads
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::streams::tasks::StreamsTaskSet;

    fn task(partition: i32) -> StreamsTaskId {
        StreamsTaskId { subtopology: "0".into(), partition }
    }

    fn member(process: &str, active: &[i32]) -> StreamsAssignorMember {
        let active: StreamsTaskSet = active.iter().map(|partition| task(*partition)).collect();
        StreamsAssignorMember {
            process_id: process.to_owned(),
            previous_assignment: StreamsTaskAssignment { active, ..StreamsTaskAssignment::default() },
            ..StreamsAssignorMember::default()
        }
    }

    fn members(all: &[(&str, StreamsAssignorMember)]) -> BTreeMap<String, StreamsAssignorMember> {
        all.iter().map(|(id, member)| ((*id).to_owned(), member.clone())).collect()
    }

    fn run(
        members: &BTreeMap<String, StreamsAssignorMember>,
        tasks: i32,
        standbys: usize,
    ) -> BTreeMap<String, (Vec<i32>, Vec<i32>)> {
        let stateful = BTreeSet::from(["0".into()]);
        let assigned = assign(members, &BTreeMap::from([("0".into(), tasks)]), &stateful, standbys);
        let numbers = |tasks: &StreamsTaskSet| tasks.iter().map(|task| task.partition).collect::<Vec<_>>();
        assigned.into_iter().map(|(id, tasks)| (id, (numbers(&tasks.active), numbers(&tasks.standby)))).collect()
    }

    #[test]
    fn assignment_is_sticky_and_new_member_gets_its_quota() {
        let all = members(&[("a", member("p", &[0, 1, 2, 3])), ("b", member("q", &[]))]);
        let assigned = run(&all, 4, 0);
        assert_eq!((&*assigned["a"].0, &*assigned["b"].0), (&[0, 1][..], &[2, 3][..]));
        let uneven = members(&[("a", member("p", &[0, 1])), ("b", member("q", &[2])), ("c", member("r", &[3, 4]))]);
        let assigned = run(&uneven, 5, 0);
        assert_eq!(assigned.values().map(|(active, _)| active.len()).collect::<Vec<_>>(), [2, 1, 2]);
    }

    #[test]
    fn task_is_assigned_to_the_member_with_its_local_state() {
        let mut restarted = member("q", &[]);
        restarted.restored_offsets = BTreeMap::from([(task(0), 500), (task(1), 500)]);
        let all = members(&[("a", member("p", &[])), ("b", restarted)]);
        let assigned = run(&all, 4, 0);
        assert_eq!(assigned["b"].0, [0, 1]);
    }

    #[test]
    fn process_never_gets_the_same_task_twice() {
        let all = members(&[("a", member("p", &[])), ("b", member("p", &[])), ("c", member("q", &[]))]);
        let assigned = run(&all, 6, 2);
        let tasks_of = |ids: &[&str]| -> Vec<i32> {
            let mut tasks: Vec<i32> =
                ids.iter().flat_map(|id| assigned[*id].0.iter().chain(&assigned[*id].1)).copied().collect();
            tasks.sort_unstable();
            tasks
        };
        assert_eq!((tasks_of(&["a", "b"]), tasks_of(&["c"])), ((0..6).collect(), (0..6).collect()));
    }
}
