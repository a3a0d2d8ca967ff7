//! Runs the real protocol with several writers and readers on one store, under crashes, long pauses, lost responses,
//! delayed requests and non-atomic listings.
//!
//! Each round writes its own number to the file `round`. The rounds form a tree, in which a round's parent is the state
//! that it built on.
//!
//! Invariants
//! - All confirmed rounds, and all rounds that a reader reported as `Certain`, lie on one path through that tree.
//! - After every change to the store, a new broker would load all confirmed rounds with the correct content.
//! - A `Certain` read includes every round that was confirmed before the read started.
//! - A writer fails only because a successor fenced it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::slow_store::{Request, SlowStore, SlowStoreClient};
use crate::error::BucketErrorKind;
use crate::names::{CHUNKS, ObjectName};
use crate::plan::{DataDirChangeSet, FilePendingUpload, UploadRoundLimits};
use crate::protocol::{
    self, JournalReadOutcome, ListedObject, ObjectStoreFuture, ObjectStoreOperations, WriterEpochClaim,
};
use crate::table::{DataDirManifest, DataDirManifestEntry, FileId};
use crate::writer::JournalWriter;

const LIMITS: UploadRoundLimits = UploadRoundLimits {
    max_chunk_bytes: 16,
    min_chunk_growth: 12,
    min_tail_bytes: 10,
    min_idle_tail_bytes: 4,
    journal_objects: 3,
    journal_bytes: 40,
};
const STEPS: usize = 1500;
const SEEDS: u64 = 100;

/// A deliberate protocol bug, such as an omitted or reordered step, which the simulation must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    ConfirmsWithoutReadingTheNextClaim,
    ReadsTheNextClaimBeforeTheJournalIsWritten,
    WritesTheJournalBeforeItsChunks,
    LoadsBeforeItClaims,
    SkipsAnEpochThatWasOnlyRefused,
    DeletesLeftoversBeforeItsCheckpoint,
    DeletesLeftoversOfLaterEpochs,
    DeletesEarlierClaims,
    DeletesChangesWithTheirCheckpoint,
}

/// The ID and content of each file, by name.
type Files = BTreeMap<String, (FileId, Vec<u8>)>;

/// The test oracle's state.
struct History {
    /// Each round's parent and files. Round 0 is the empty data directory.
    rounds: Vec<(usize, Files)>,
    /// The newest round that must never be lost.
    certain: usize,
    violation: Option<String>,
}

impl History {
    fn continues(&self, mut round: usize, earlier: usize) -> bool {
        while round > earlier {
            round = self.rounds[round].0;
        }
        round == earlier
    }

    fn require(&mut self, holds: bool, what: &str) {
        if !holds {
            self.violation.get_or_insert_with(|| what.to_owned());
        }
    }

    fn confirm(&mut self, round: usize) {
        let older = round.min(self.certain);
        let newer = round.max(self.certain);
        self.require(self.continues(newer, older), "a confirmed round was lost");
        self.certain = newer;
    }
}

/// Returns the round number stored in a manifest. The `round` file is too small for a chunk, so it is always inline.
fn round_of(table: &DataDirManifest) -> usize {
    let Some(DataDirManifestEntry::File(id)) = table.names.get("round") else { return 0 };
    let bytes = table.files[id].tail.concat();
    u16::from_be_bytes([bytes[0], bytes[1]]).into()
}

/// One writer or reader.
#[derive(Clone)]
struct Actor {
    line: SlowStoreClient,
    history: Arc<Mutex<History>>,
    flaw: Option<Flaw>,
    /// Whether the actor has claimed an epoch.
    has_claim: bool,
}

impl ObjectStoreOperations for Actor {
    fn get(&self, object: ObjectName, len: u64) -> ObjectStoreFuture<'_, Option<Bytes>> {
        match (self.flaw, object) {
            (Some(Flaw::ConfirmsWithoutReadingTheNextClaim), ObjectName::Claim(_)) if self.has_claim => {
                async { Ok(None) }.boxed()
            }
            (Some(Flaw::SkipsAnEpochThatWasOnlyRefused), ObjectName::Claim(_)) if !self.has_claim => {
                self.line.get(object, len).map(|found| Ok(Some(found?.unwrap_or_default()))).boxed()
            }
            _ => self.line.get(object, len),
        }
    }

    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()> {
        match (self.flaw, object) {
            (Some(Flaw::ReadsTheNextClaimBeforeTheJournalIsWritten), ObjectName::Journal(name)) => async move {
                let next = self.line.get(ObjectName::Claim(name.epoch + 1), 0).await?;
                self.line.put(object, bytes).await?;
                next.map_or(Ok(()), |_| Err(BucketErrorKind::TakenOver { host: String::new(), time: String::new() }))
            }
            .boxed(),
            (Some(Flaw::WritesTheJournalBeforeItsChunks), ObjectName::Chunk(_)) => {
                self.line.post(Request::Put(object, bytes));
                async { Ok(()) }.boxed()
            }
            _ => self.line.put(object, bytes),
        }
    }

    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool> {
        self.line.create(object, bytes)
    }

    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<ListedObject>> {
        self.line.list(prefix)
    }

    fn any_object(&self) -> ObjectStoreFuture<'_, Option<String>> {
        self.line.any_object()
    }

    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()> {
        self.line.delete(objects)
    }
}

impl Actor {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn below(&self, end: usize) -> usize {
        self.line.store.lock().dice.below(end)
    }

    async fn read(self) {
        let before = self.history.lock().certain;
        if let Ok(JournalReadOutcome::Certain(table)) = protocol::read(&self).await {
            let mut history = self.history.lock();
            let is_current = history.continues(round_of(&table), before);
            history.require(is_current, "a reader lacks a confirmed round");
            history.confirm(round_of(&table));
        }
    }

    async fn write(mut self) {
        let Err(cause) = self.start().await else { return };
        let is_fenced = matches!(cause, BucketErrorKind::TakenOver { .. });
        self.history.lock().require(is_fenced, &format!("a writer has ended: {cause}"));
    }

    /// Mirrors the startup and the upload rounds of a real data directory.
    async fn start(&mut self) -> Result<(), BucketErrorKind> {
        let early = if self.has(Flaw::LoadsBeforeItClaims) { protocol::read(&self.line).await.ok() } else { None };
        let claim = WriterEpochClaim::claim_epoch(self, format!("{:?}", self.line.actor).into()).await?;
        self.has_claim = true;
        let table = match early {
            Some(JournalReadOutcome::Certain(table) | JournalReadOutcome::Uncertain(table, _)) => table,
            _ => claim.load(&self.line).await?.unwrap_or_default().manifest,
        };
        let mut round = round_of(&table);
        let chunks = table.chunks();
        if self.has(Flaw::DeletesLeftoversBeforeItsCheckpoint) {
            protocol::delete(self, &claim.garbage_of_earlier_epochs(self, &chunks).await?).await?;
        }
        // With this flaw, the next claim is read only before the write, so hide it from the regular check.
        let has_early_check = self.has(Flaw::ReadsTheNextClaimBeforeTheJournalIsWritten);
        let blind = ActorWithoutReads(self.clone());
        let objects: &dyn ObjectStoreOperations = if has_early_check { &blind } else { self };
        let table = Arc::new(Mutex::new(table));
        let mut writer = JournalWriter::new(claim.clone(), table.clone(), LIMITS);
        writer.run_round(objects, DataDirChangeSet::default(), &|_, _| Ok(Bytes::new())).await?;
        self.history.lock().confirm(round);
        let chunks = table.lock().chunks();
        let (garbage, deletions) = mpsc::unbounded_channel();
        let rounds = async {
            let garbage = garbage;
            loop {
                let (next, change_set, files) = self.change(round);
                let read = |id: FileId, range: std::ops::Range<u64>| {
                    let (_, bytes) = files.values().find(|(other, _)| *other == id).unwrap();
                    Ok(Bytes::copy_from_slice(&bytes[range.start as usize..range.end as usize]))
                };
                let unneeded = writer.run_round(objects, change_set, &read).await?;
                self.history.lock().confirm(next);
                garbage.send(unneeded).unwrap();
                round = next;
            }
        };
        let (ended, deleted): (Result<(), BucketErrorKind>, _) =
            join(rounds, self.collect(&claim, &chunks, deletions)).await;
        deleted.and(ended)
    }

    async fn collect(
        &self,
        claim: &WriterEpochClaim,
        chunks: &BTreeSet<crate::names::ChunkObjectName>,
        mut rounds: mpsc::UnboundedReceiver<Vec<ObjectName>>,
    ) -> Result<(), BucketErrorKind> {
        let mut leftovers = claim.garbage_of_earlier_epochs(self, chunks).await?;
        if self.has(Flaw::DeletesEarlierClaims) {
            leftovers.extend((1..claim.epoch).map(ObjectName::Claim));
        }
        if self.has(Flaw::DeletesLeftoversOfLaterEpochs) {
            let all = self.list(CHUNKS).await?.into_iter().map(|object| object.name);
            leftovers.extend(all.filter(|object| object.epoch() > claim.epoch));
        }
        let mut next = Some(leftovers);
        while let Some(garbage) = next {
            if self.has(Flaw::DeletesChangesWithTheirCheckpoint) {
                self.delete(garbage).await?;
            } else {
                protocol::delete(self, &garbage).await?;
            }
            next = rounds.recv().await;
        }
        Ok(())
    }

    /// Generates the round after `parent`: one file grows or is created, and another may be removed.
    fn change(&self, parent: usize) -> (usize, DataDirChangeSet, Files) {
        let [grown, removed, len] = [self.below(3), self.below(9), 1 + self.below(14)];
        let mut history = self.history.lock();
        let round = history.rounds.len();
        let mut files = history.rounds[parent].1.clone();
        let mut change_set = DataDirChangeSet::default();
        if removed != grown && files.remove(&removed.to_string()).is_some() {
            change_set.names.push((removed.to_string(), None));
        }
        files.insert("round".to_owned(), (2 * round as u64, (round as u16).to_be_bytes().to_vec()));
        let (_, bytes) = files.entry(grown.to_string()).or_insert((2 * round as u64 + 1, Vec::new()));
        bytes.extend(std::iter::repeat_n(round as u8, len));
        for name in ["round".to_owned(), grown.to_string()] {
            let (id, bytes) = &files[&name];
            change_set.files.push(FilePendingUpload { id: *id, len: bytes.len() as u64, modified: 0 });
            change_set.names.push((name, Some(DataDirManifestEntry::File(*id))));
        }
        history.rounds.push((parent, files.clone()));
        (round, change_set, files)
    }

    /// Checks the state that a broker would load if it started now.
    async fn inspect(&self) -> Result<(), String> {
        let table = match protocol::read(self).await {
            Ok(JournalReadOutcome::Certain(table) | JournalReadOutcome::Uncertain(table, _)) => table,
            _ if self.history.lock().certain == 0 => return Ok(()),
            other => return Err(format!("a start would find {other:?}")),
        };
        let mut files = Files::new();
        for (name, entry) in &table.names {
            let DataDirManifestEntry::File(id) = entry else { continue };
            let mut bytes = Vec::new();
            for chunk in &table.files[id].chunks {
                bytes.extend(protocol::read_chunk(self, *chunk, name).await.map_err(|cause| cause.to_string())?);
            }
            bytes.extend(table.files[id].tail.concat());
            files.insert(name.clone(), (*id, bytes));
        }
        let mut history = self.history.lock();
        let round = round_of(&table);
        let certain = history.certain;
        let is_current = history.continues(round, certain);
        let is_equal = history.rounds[round].1 == files;
        history.require(is_current, "a start would lack a confirmed round");
        history.require(is_equal, "a start would load other bytes");
        history.violation.clone().map_or(Ok(()), Err)
    }
}

/// An actor whose reads return nothing, so that it never sees a claim.
struct ActorWithoutReads(Actor);

impl ObjectStoreOperations for ActorWithoutReads {
    fn get(&self, _: ObjectName, _: u64) -> ObjectStoreFuture<'_, Option<Bytes>> {
        async { Ok(None) }.boxed()
    }

    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()> {
        self.0.put(object, bytes)
    }

    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool> {
        self.0.create(object, bytes)
    }

    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<ListedObject>> {
        self.0.list(prefix)
    }

    fn any_object(&self) -> ObjectStoreFuture<'_, Option<String>> {
        self.0.any_object()
    }

    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()> {
        self.0.delete(objects)
    }
}

/// Runs one seed. Returns the number of rounds, or the violated invariant.
fn run(seed: u64, flaw: Option<Flaw>) -> Result<usize, String> {
    let store = Arc::new(Mutex::new(SlowStore::new(seed)));
    let history = Arc::new(Mutex::new(History { rounds: vec![(0, Files::new())], certain: 0, violation: None }));
    let actor = |actor, flaw| Actor {
        line: SlowStoreClient { store: store.clone(), actor },
        history: history.clone(),
        flaw,
        has_claim: false,
    };
    let below = |end| store.lock().dice.below(end);
    // Each actor's future, and the step until which the actor and its requests are paused.
    let mut actors: Vec<(Option<BoxFuture<'static, ()>>, usize)> = Vec::new();
    for step in 0..STEPS {
        let number = Some(actors.len());
        let living: Vec<usize> = (0..actors.len()).filter(|index| actors[*index].0.is_some()).collect();
        let chosen = living.get(below(living.len().max(1))).copied().unwrap_or(0);
        match below(400) {
            roll if roll < 2 || living.is_empty() => actors.push((Some(actor(number, flaw).write().boxed()), 0)),
            2..30 => actors.push((Some(actor(number, None).read().boxed()), 0)),
            30 => actors[chosen].0 = None,
            31..40 => actors[chosen].1 = step + below(400),
            _ => {}
        }
        for (running, _) in actors.iter_mut().filter(|(_, until)| *until <= step) {
            running.take_if(|running| running.now_or_never().is_some());
        }
        let mut locked = store.lock();
        let is_late_due = locked.dice.one_in(30);
        let mut due = Vec::new();
        for (index, flight) in locked.flights.iter_mut().enumerate() {
            flight.delay = flight.delay.saturating_sub(1);
            if flight.delay == 0 && flight.actor.map_or(is_late_due, |actor| actors[actor].1 <= step) {
                due.push(index);
            }
        }
        let index = (!due.is_empty()).then(|| due[locked.dice.below(due.len())]);
        let has_changed = index.is_some_and(|index| locked.advance(index));
        drop(locked);
        if has_changed {
            actor(None, None).inspect().now_or_never().unwrap()?;
        }
    }
    let history = history.lock();
    history.violation.clone().map_or(Ok(history.rounds.len()), Err)
}

#[test]
fn no_confirmed_round_is_lost_or_changed() {
    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", SEEDS);
    let rounds: usize =
        (first..first + seeds).map(|seed| run(seed, None).unwrap_or_else(|rule| panic!("seed {seed}: {rule}"))).sum();
    assert!(rounds as u64 > 10 * seeds, "{rounds} rounds");
}

#[test]
fn simulation_detects_every_injected_protocol_flaw() {
    let flaws = [
        Flaw::ConfirmsWithoutReadingTheNextClaim,
        Flaw::ReadsTheNextClaimBeforeTheJournalIsWritten,
        Flaw::WritesTheJournalBeforeItsChunks,
        Flaw::LoadsBeforeItClaims,
        Flaw::SkipsAnEpochThatWasOnlyRefused,
        Flaw::DeletesLeftoversBeforeItsCheckpoint,
        Flaw::DeletesLeftoversOfLaterEpochs,
        Flaw::DeletesEarlierClaims,
        Flaw::DeletesChangesWithTheirCheckpoint,
    ];
    for flaw in flaws {
        assert!((0..4 * SEEDS).any(|seed| run(seed, Some(flaw)).is_err()), "{flaw:?} was not noticed");
    }
}
