//! A simulated object store whose requests execute and complete only when the simulation advances them.
//!
//! A write may execute a second time much later, like a slow first attempt that arrives after its retry. A listing
//! takes one step per object.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::names::ObjectName;
use crate::protocol::{ListedObject, ObjectStoreFuture, ObjectStoreOperations};

/// A seeded random number generator.
#[derive(Debug)]
pub(super) struct SeededRng(pub(super) u64);

impl SeededRng {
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
    /// An ordered listing: the prefix, the objects visited so far, and the results.
    List(&'static str, BTreeSet<ObjectName>, Vec<ListedObject>),
    /// An unordered listing: the objects left to visit, and the results. It misses objects created after it started.
    ListOf(Vec<ObjectName>, Vec<ListedObject>),
}

#[derive(Debug)]
enum Response {
    Done(bool),
    Bytes(Option<Bytes>),
    Listed(Vec<ListedObject>),
}

/// A request in flight.
#[derive(Debug)]
pub(super) struct InFlightRequest {
    /// The actor waiting for the response, or `None` for a delayed duplicate.
    pub(super) actor: Option<usize>,
    /// The number of steps before the request may advance.
    pub(super) delay: usize,
    request: Request,
    sender: Option<oneshot::Sender<Response>>,
}

#[derive(Debug)]
pub(super) struct SlowStore {
    pub(super) objects: BTreeMap<ObjectName, Bytes>,
    pub(super) flights: Vec<InFlightRequest>,
    pub(super) dice: SeededRng,
    /// If listings are unordered, checkpoint writes are never duplicated, as `protocol` requires.
    has_ordered_lists: bool,
}

impl SlowStore {
    pub(super) fn new(seed: u64) -> SlowStore {
        let has_ordered_lists = seed.is_multiple_of(2);
        SlowStore { objects: BTreeMap::new(), flights: Vec::new(), dice: SeededRng(seed), has_ordered_lists }
    }

    /// Advances a request by one step. Returns whether it may have changed the store.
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

    /// Executes one step of a request. Returns the response, or the unfinished request as `Err`.
    fn apply(&mut self, request: Request) -> Result<Response, Request> {
        match request {
            Request::Get(object) => Ok(Response::Bytes(self.objects.get(&object).cloned())),
            Request::Put(object, bytes) => Ok(Response::Done(self.objects.insert(object, bytes).is_none())),
            // A conflict with a concurrent request can fail the write without creating the object.
            Request::Create(object, _) if self.objects.contains_key(&object) || self.dice.one_in(8) => {
                Ok(Response::Done(false))
            }
            Request::Create(object, bytes) => {
                self.objects.insert(object, bytes);
                // Simulate a lost response: the retry finds the object and reports a conflict.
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
                found.push(ListedObject { name: next, len: 0 });
                Err(Request::List(prefix, seen, found))
            }
            Request::ListOf(left, found) if left.is_empty() => Ok(Response::Listed(found)),
            Request::ListOf(mut left, mut found) => {
                let next = left.swap_remove(self.dice.below(left.len()));
                found.extend(self.objects.contains_key(&next).then_some(ListedObject { name: next, len: 0 }));
                Err(Request::ListOf(left, found))
            }
        }
    }

    /// Returns the objects under `prefix` that sort after `last`.
    fn after(&self, prefix: &'static str, last: Option<ObjectName>) -> impl Iterator<Item = ObjectName> {
        let later = self.objects.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        later.map(|(object, _)| *object).filter(move |object| is_in(*object, prefix))
    }
}

fn is_in(object: ObjectName, prefix: &str) -> bool {
    matches!((object, prefix), (ObjectName::Journal(_), "journal") | (ObjectName::Chunk(_), "chunks"))
}

/// One actor's connection to the store.
#[derive(Clone)]
pub(super) struct SlowStoreClient {
    pub(super) store: Arc<Mutex<SlowStore>>,
    /// `None` to answer reads immediately from the store's current state.
    pub(super) actor: Option<usize>,
}

impl SlowStoreClient {
    /// Sends a request without waiting for the response. The request still takes effect.
    pub(super) fn post(&self, request: Request) {
        drop(self.send(request));
    }

    fn send(&self, request: Request) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let mut store = self.store.lock();
        match (self.actor, request) {
            (None, Request::Get(object)) => drop(sender.send(Response::Bytes(store.objects.get(&object).cloned()))),
            (None, Request::List(prefix, ..)) => {
                drop(sender.send(Response::Listed(
                    store.after(prefix, None).map(|object| ListedObject { name: object, len: 0 }).collect(),
                )));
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

impl ObjectStoreOperations for SlowStoreClient {
    fn get(&self, object: ObjectName, _len: u64) -> ObjectStoreFuture<'_, Option<Bytes>> {
        self.ask(Request::Get(object), |answer| if let Response::Bytes(bytes) = answer { Some(bytes) } else { None })
    }

    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()> {
        self.ask(Request::Put(object, bytes), |_| Some(()))
    }

    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool> {
        self.ask(Request::Create(object, bytes), |answer| Some(matches!(answer, Response::Done(true))))
    }

    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<ListedObject>> {
        let request = Request::List(prefix, BTreeSet::new(), Vec::new());
        self.ask(request, |answer| if let Response::Listed(found) = answer { Some(found) } else { None })
    }

    fn any_object(&self) -> ObjectStoreFuture<'_, Option<String>> {
        let name = self.store.lock().objects.keys().next().map(ToString::to_string);
        async move { Ok(name) }.boxed()
    }

    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()> {
        let answers: Vec<_> = objects.into_iter().map(|object| self.send(Request::Delete(object))).collect();
        futures_util::future::join_all(answers).map(|_| Ok(())).boxed()
    }
}
