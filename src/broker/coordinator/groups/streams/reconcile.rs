//! Reconciles a member with its target assignment: first revoke old tasks, then assign new ones.
//!
//! 1. The member must revoke the tasks that are not in its target. It stays at its epoch, and gets no new tasks.
//! 2. The revoked tasks are released once a heartbeat no longer lists them as owned.
//! 3. The member advances to the target's epoch, and receives the new tasks that are free. If other members still hold
//!    some of them, each later heartbeat tries again.
//!
//! Two members never run the same active task. Two threads of one process never hold the same task in any role, because
//! they share its state directory. A thread may promote its own standby task to active, or demote an active task, and
//! keeps the state.

use super::group::{StreamsGroup, StreamsMember};
use super::records::{StreamsMemberAssignment, StreamsMemberState};
use super::tasks::{OwnedStreamsTasks, StreamsTaskAssignment, StreamsTaskId};

/// Computes a member's next assignment. `owned` lists the tasks that the member reports owning. `None` means that it
/// sent no report, so no revocation is acknowledged.
pub fn next(
    group: &StreamsGroup,
    member_id: &str,
    member: &StreamsMember,
    owned: Option<&StreamsTaskAssignment>,
) -> StreamsMemberAssignment {
    let current = &member.current;
    let is_waiting =
        current.state == StreamsMemberState::Unrevoked && owned.is_none_or(|owned| current.revoked.overlaps(owned));
    let is_done = current.state == StreamsMemberState::Stable && current.epoch == group.assignment_epoch;
    if is_waiting || is_done { current.clone() } else { towards_target(group, member_id, member, owned) }
}

/// Moves a member one step toward its target assignment. The member stays at its epoch until it has revoked the tasks
/// that it loses, and gets each new task only after conflicting owners have released it.
fn towards_target(
    group: &StreamsGroup,
    member_id: &str,
    member: &StreamsMember,
    owned: Option<&StreamsTaskAssignment>,
) -> StreamsMemberAssignment {
    let current = &member.current;
    let held = &member.current.assigned;
    let no_tasks = StreamsTaskAssignment::default();
    let target = group.target_assignment.get(member_id).map_or(&no_tasks, |target| &**target);

    let active = held.active.iter().map(|(task, epoch)| (task.clone(), *epoch));
    let (kept_active, revoked_active) = active.partition(|(task, _)| target.active.contains(task));
    let is_kept = |task: &&StreamsTaskId| target.standby.contains(*task) || target.active.contains(*task);
    let mut assigned = OwnedStreamsTasks {
        active: kept_active,
        // Keep a standby task that is due for promotion until the active task is released.
        standby: held.standby.iter().filter(is_kept).cloned().collect(),
        warmup: held.warmup.iter().filter(|task| target.warmup.contains(*task)).cloned().collect(),
    };
    let revoked = OwnedStreamsTasks {
        active: revoked_active,
        standby: held.standby.iter().filter(|task| !is_kept(task)).cloned().collect(),
        warmup: held.warmup.iter().filter(|task| !target.warmup.contains(*task)).cloned().collect(),
    };

    // A demoted active task becomes a standby immediately, because its state is already local.
    assigned.standby.extend(revoked.active.keys().filter(|task| target.standby.contains(*task)).cloned());
    if !revoked.is_empty() && owned.is_none_or(|owned| revoked.overlaps(owned)) {
        return StreamsMemberAssignment {
            epoch: current.epoch,
            previous_epoch: current.epoch,
            state: StreamsMemberState::Unrevoked,
            assigned,
            revoked,
        };
    }

    let others = || group.members.iter().filter(|(id, _)| *id != member_id).map(|(_, other)| other);
    let has_active = |other: &StreamsMember, task: &StreamsTaskId| {
        other.current.assigned.active.contains_key(task) || other.current.revoked.active.contains_key(task)
    };
    let has_copy = |other: &StreamsMember, task: &StreamsTaskId| {
        [&other.current.assigned, &other.current.revoked]
            .iter()
            .any(|held| held.standby.contains(task) || held.warmup.contains(task))
    };
    // Members in one process share a state directory, so only one of them may hold a given task in any role.
    let shares_disk = |other: &StreamsMember| other.metadata.process_id == member.metadata.process_id;

    let mut state = StreamsMemberState::Stable;
    for task in target.active.iter().filter(|task| !held.active.contains_key(*task)) {
        let is_held = others().any(|other| has_active(other, task) || (shares_disk(other) && has_copy(other, task)));
        if is_held {
            state = StreamsMemberState::Unreleased;
            continue;
        }
        assigned.active.insert(task.clone(), group.assignment_epoch);
        if !target.standby.contains(task) {
            assigned.standby.remove(task);
        }
    }

    for task in target.standby.iter().filter(|task| !held.standby.contains(*task)) {
        let is_held = others().any(|other| shares_disk(other) && (has_active(other, task) || has_copy(other, task)));
        if is_held {
            state = StreamsMemberState::Unreleased;
        } else {
            assigned.standby.insert(task.clone());
        }
    }

    let previous_epoch = if current.epoch == group.assignment_epoch { current.previous_epoch } else { current.epoch };
    StreamsMemberAssignment {
        epoch: group.assignment_epoch,
        previous_epoch,
        state,
        assigned,
        revoked: OwnedStreamsTasks::default(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::groups::streams::records::StreamsGroupRecord;
    use crate::groups::streams::tasks::StreamsTaskSet;

    fn tasks(partitions: &[i32]) -> StreamsTaskSet {
        partitions.iter().map(|partition| StreamsTaskId { subtopology: "0".into(), partition: *partition }).collect()
    }

    fn sets(active: &[i32], standby: &[i32]) -> StreamsTaskAssignment {
        StreamsTaskAssignment { active: tasks(active), standby: tasks(standby), ..StreamsTaskAssignment::default() }
    }

    fn numbers<'a>(tasks: impl Iterator<Item = &'a StreamsTaskId>) -> Vec<i32> {
        tasks.map(|task| task.partition).collect()
    }

    /// Creates a group with the members `a` and `b`, in the given processes.
    fn group(processes: [&str; 2]) -> StreamsGroup {
        let mut group = StreamsGroup::new("g");
        for (id, process) in ["a", "b"].iter().zip(processes) {
            let mut member = StreamsMember::default();
            member.metadata.process_id = process.to_owned();
            group.members.insert((*id).to_owned(), Arc::new(member));
        }
        group
    }

    fn set_targets(group: &mut StreamsGroup, targets: [StreamsTaskAssignment; 2]) {
        group.assignment_epoch += 1;
        for (id, target) in ["a", "b"].iter().zip(targets) {
            group.target_assignment.insert((*id).to_owned(), Arc::new(target));
        }
    }

    fn heartbeat(
        group: &mut StreamsGroup,
        id: &str,
        owned: Option<StreamsTaskAssignment>,
    ) -> (Vec<i32>, Vec<i32>, StreamsMemberState) {
        let member = group.members[id].clone();
        let next = next(group, id, &member, owned.as_ref());
        group.apply(&StreamsGroupRecord::Current(id.to_owned(), Some(next.clone())));
        (numbers(next.assigned.active.keys()), numbers(next.assigned.standby.iter()), next.state)
    }

    #[test]
    fn active_task_moves_only_after_its_owner_revokes_it() {
        let mut group = group(["p", "q"]);
        set_targets(&mut group, [sets(&[0, 1], &[]), sets(&[], &[])]);
        assert_eq!(heartbeat(&mut group, "a", None), (vec![0, 1], vec![], StreamsMemberState::Stable));
        set_targets(&mut group, [sets(&[0], &[]), sets(&[1], &[])]);
        assert_eq!(heartbeat(&mut group, "b", None), (vec![], vec![], StreamsMemberState::Unreleased));
        assert_eq!(heartbeat(&mut group, "a", None), (vec![0], vec![], StreamsMemberState::Unrevoked));
        assert_eq!(heartbeat(&mut group, "a", Some(sets(&[0, 1], &[]))).2, StreamsMemberState::Unrevoked);
        assert_eq!(heartbeat(&mut group, "b", None).2, StreamsMemberState::Unreleased);
        assert_eq!(heartbeat(&mut group, "a", Some(sets(&[0], &[]))), (vec![0], vec![], StreamsMemberState::Stable));
        assert_eq!(heartbeat(&mut group, "b", None), (vec![1], vec![], StreamsMemberState::Stable));
    }

    #[test]
    fn threads_of_one_process_do_not_share_a_task() {
        let mut group = group(["p", "p"]);
        set_targets(&mut group, [sets(&[0], &[]), sets(&[], &[])]);
        heartbeat(&mut group, "a", None);
        set_targets(&mut group, [sets(&[], &[]), sets(&[], &[0])]);
        assert_eq!(
            heartbeat(&mut group, "b", None).2,
            StreamsMemberState::Unreleased,
            "the other thread has its directory open"
        );
        heartbeat(&mut group, "a", None);
        heartbeat(&mut group, "a", Some(sets(&[], &[])));
        assert_eq!(heartbeat(&mut group, "b", None), (vec![], vec![0], StreamsMemberState::Stable));
    }

    #[test]
    fn members_swap_active_and_standby_roles_without_losing_state() {
        let mut group = group(["p", "q"]);
        set_targets(&mut group, [sets(&[0], &[]), sets(&[], &[0])]);
        heartbeat(&mut group, "a", None);
        heartbeat(&mut group, "b", None);
        set_targets(&mut group, [sets(&[], &[0]), sets(&[0], &[])]);
        assert_eq!(heartbeat(&mut group, "b", None), (vec![], vec![0], StreamsMemberState::Unreleased));
        assert_eq!(heartbeat(&mut group, "a", None), (vec![], vec![0], StreamsMemberState::Unrevoked));
        assert_eq!(heartbeat(&mut group, "a", Some(sets(&[], &[0]))), (vec![], vec![0], StreamsMemberState::Stable));
        assert_eq!(heartbeat(&mut group, "b", None), (vec![0], vec![], StreamsMemberState::Stable));
    }
}
