//! A store whose requests take effect, and are answered, only when a simulation says so.
//!
//! A request may take effect again much later, as a repeated one does whose first attempt was only slow. A list takes many steps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::names::ObjectName;
use crate::protocol::{ObjectStoreFuture, ObjectStoreOperations};

/// Random numbers by a seed.
#[derive(Debug)]
pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

#[derive(Debug, Clone)]
pub(super) enum Request {
    Get(ObjectName),
    Put(ObjectName, Bytes),
    Create(ObjectName, Bytes),
    Delete(ObjectName),
    /// The folder, the objects that it has looked for, and those that it has found.
    List(&'static str, BTreeSet<ObjectName>, Vec<(ObjectName, u64)>),
    /// A list in no order may miss all objects but those that existed at its start.
    ListOf(Vec<ObjectName>, Vec<(ObjectName, u64)>),
}

#[derive(Debug)]
enum Response {
    Done(bool),
    Bytes(Option<Bytes>),
    Listed(Vec<(ObjectName, u64)>),
}

/// A request on its way.
#[derive(Debug)]
pub(super) struct InFlightRequest {
    /// The actor that waits for it; `None` for the late copy of a request.
    pub(super) actor: Option<usize>,
    /// For how many steps it is held up.
    pub(super) delay: usize,
    request: Request,
    sender: Option<oneshot::Sender<Response>>,
}

#[derive(Debug)]
pub(super) struct SlowStore {
    pub(super) objects: BTreeMap<ObjectName, Bytes>,
    pub(super) flights: Vec<InFlightRequest>,
    pub(super) dice: Dice,
    /// With lists in no order, a checkpoint is not written again late: see `protocol`.
    has_ordered_lists: bool,
}

impl SlowStore {
    pub(super) fn new(seed: u64) -> SlowStore {
        let has_ordered_lists = seed.is_multiple_of(2);
        SlowStore { objects: BTreeMap::new(), flights: Vec::new(), dice: Dice(seed), has_ordered_lists }
    }

    /// Lets a request go on by one step. Returns whether it may have changed the store.
    pub(super) fn advance(&mut self, index: usize) -> bool {
        let InFlightRequest { actor, request, sender, .. } = self.flights.swap_remove(index);
        let is_write = matches!(request, Request::Put(..) | Request::Create(..) | Request::Delete(_));
        let may_repeat =
            self.has_ordered_lists || !matches!(request, Request::Put(object, _) if object.is_checkpoint());
        if is_write && may_repeat && self.dice.one_in(6) {
            self.flights.push(InFlightRequest { actor: None, delay: 0, request: request.clone(), sender: None });
        }
        let delay = self.delay();
        match self.apply(request) {
            Ok(response) => drop(sender.map(|sender| sender.send(response))),
            Err(request) => self.flights.push(InFlightRequest { actor, delay, request, sender }),
        }
        is_write
    }

    fn delay(&mut self) -> usize {
        if self.dice.one_in(6) { self.dice.below(60) } else { 0 }
    }

    /// Returns the answer, or what is left of the request.
    fn apply(&mut self, request: Request) -> Result<Response, Request> {
        match request {
            Request::Get(object) => Ok(Response::Bytes(self.objects.get(&object).cloned())),
            Request::Put(object, bytes) => Ok(Response::Done(self.objects.insert(object, bytes).is_none())),
            // A conflict with another request creates nothing.
            Request::Create(object, _) if self.objects.contains_key(&object) || self.dice.one_in(8) => {
                Ok(Response::Done(false))
            }
            Request::Create(object, bytes) => {
                self.objects.insert(object, bytes);
                // If the answer is lost, the next attempt is refused.
                Ok(Response::Done(!self.dice.one_in(4)))
            }
            Request::Delete(object) => Ok(Response::Done(self.objects.remove(&object).is_some())),
            Request::List(prefix, seen, found) if !self.has_ordered_lists && seen.is_empty() => {
                Err(Request::ListOf(self.after(prefix, None).collect(), found))
            }
            Request::List(prefix, mut seen, mut found) => {
                let Some(next) = self.after(prefix, seen.last().copied()).next() else {
                    return Ok(Response::Listed(found));
                };
                seen.insert(next);
                found.push((next, 0));
                Err(Request::List(prefix, seen, found))
            }
            Request::ListOf(left, found) if left.is_empty() => Ok(Response::Listed(found)),
            Request::ListOf(mut left, mut found) => {
                let next = left.swap_remove(self.dice.below(left.len()));
                found.extend(self.objects.contains_key(&next).then_some((next, 0)));
                Err(Request::ListOf(left, found))
            }
        }
    }

    /// Returns the objects in a folder after one.
    fn after(&self, prefix: &'static str, last: Option<ObjectName>) -> impl Iterator<Item = ObjectName> {
        let later = self.objects.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        later.map(|(object, _)| *object).filter(move |object| is_in(*object, prefix))
    }
}

fn is_in(object: ObjectName, prefix: &str) -> bool {
    matches!((object, prefix), (ObjectName::Journal(_), "journal") | (ObjectName::Chunk(_), "chunks"))
}

/// The requests of one actor.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) store: Arc<Mutex<SlowStore>>,
    /// `None` if each request is answered at once, from the objects as they are.
    pub(super) actor: Option<usize>,
}

impl Line {
    /// Sends a request, which has its effect even if nothing waits for the answer.
    pub(super) fn post(&self, request: Request) {
        drop(self.send(request));
    }

    fn send(&self, request: Request) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let mut store = self.store.lock();
        match (self.actor, request) {
            (None, Request::Get(object)) => drop(sender.send(Response::Bytes(store.objects.get(&object).cloned()))),
            (None, Request::List(folder, ..)) => {
                drop(sender.send(Response::Listed(store.after(folder, None).map(|object| (object, 0)).collect())));
            }
            (actor, request) => {
                let delay = store.delay();
                store.flights.push(InFlightRequest { actor, delay, request, sender: Some(sender) });
            }
        }
        receiver
    }

    fn ask<T: 'static>(&self, request: Request, read: fn(Response) -> Option<T>) -> ObjectStoreFuture<'_, T> {
        self.send(request).map(move |answer| Ok(read(answer.unwrap()).unwrap())).boxed()
    }
}

impl ObjectStoreOperations for Line {
    fn get(&self, object: ObjectName, _len: u64) -> ObjectStoreFuture<'_, Option<Bytes>> {
        self.ask(Request::Get(object), |answer| if let Response::Bytes(bytes) = answer { Some(bytes) } else { None })
    }

    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()> {
        self.ask(Request::Put(object, bytes), |_| Some(()))
    }

    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool> {
        self.ask(Request::Create(object, bytes), |answer| Some(matches!(answer, Response::Done(true))))
    }

    fn list(&self, folder: &'static str) -> ObjectStoreFuture<'_, Vec<(ObjectName, u64)>> {
        let request = Request::List(folder, BTreeSet::new(), Vec::new());
        self.ask(request, |answer| if let Response::Listed(found) = answer { Some(found) } else { None })
    }

    fn is_empty(&self) -> ObjectStoreFuture<'_, bool> {
        let is_empty = self.store.lock().objects.is_empty();
        async move { Ok(is_empty) }.boxed()
    }

    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()> {
        let answers: Vec<_> = objects.into_iter().map(|object| self.send(Request::Delete(object))).collect();
        futures_util::future::join_all(answers).map(|_| Ok(())).boxed()
    }
}
