//! Fault injection for tests: cut links, broken disks, refused and interrupted requests, and ended sessions.
//!
//! Each fault is an [`Order`] to the brokers that it concerns. The cluster stores faults that outlive a restart of the
//! broker (links, broken disks), and sends them to each broker that starts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_broker::{
    KafkaRelease, RequestFault, RequestFaultEffect, RequestFaultFilter, RequestLogEntry, TransportFault,
    can_be_refused, can_be_refused_for_a_topic,
};
use strandline_common::ids::NodeId;
use strandline_log::fs::faulty::DiskFault;
use strandline_protocol::{ApiKey, ErrorCode};

use super::links::LinkFaults;
use super::local::{LocalCluster, LocalError, up};
use super::orders::{Answer, Order};

/// Requests that a broker refuses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedRequests {
    /// The API.
    pub api: ApiKey,
    /// The error.
    pub code: ErrorCode,
    /// The number of requests; `None` for all.
    pub times: Option<u64>,
    /// Refuse only the part of a request that concerns this topic; the rest is executed.
    pub topic: Option<String>,
    /// Refuse only requests of this client (`client.id`).
    pub client_id: Option<String>,
}

/// Requests that a broker holds or delays, or whose responses it holds or loses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterruptedRequests {
    /// The API.
    pub api: ApiKey,
    /// What happens to them.
    pub interruption: TransportFault,
    /// The number of requests; `None` for all.
    pub times: Option<u64>,
    /// Only requests that name this topic.
    pub topic: Option<String>,
    /// Only requests of this client (`client.id`).
    pub client_id: Option<String>,
    /// Which of these requests.
    pub selection: RequestFaultFilter,
}

impl LocalCluster {
    /// Changes the faults of the links between the brokers with `change`. For a paused broker the change takes effect
    /// when it is resumed.
    pub async fn change_links(&self, change: impl FnOnce(&mut LinkFaults)) {
        let mut links = self.links.lock().await;
        change(&mut links);
        let sends = self.members.iter().map(|member| member.runner.send(Order::Links(links.clone())));
        futures_util::future::join_all(sends).await;
        self.changes.send_replace(());
    }

    /// Lets a broker's disk fail from now on. A fault with a limited number of failures needs a running broker, and
    /// ends with it. Any other fault remains until the disk is healed, even if the broker is restarted.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn break_disk(&self, id: NodeId, fault: DiskFault) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let mut disk = member.disk.lock().await;
        match fault.times {
            None => disk.push(fault.clone()),
            Some(_) => up(member)?,
        }
        member.runner.send(Order::BreakDisk(fault)).await;
        Ok(())
    }

    /// Removes all faults from a broker's disk.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub async fn heal_disk(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let mut disk = member.disk.lock().await;
        disk.clear();
        member.runner.send(Order::HealDisk).await;
        Ok(())
    }

    /// Lets a running broker refuse requests. Returns the id of the fault, which ends with the broker.
    ///
    /// # Errors
    /// [`LocalError::CannotRefuse`], [`LocalError::CannotRefuseTopic`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn refuse(&self, id: NodeId, requests: RefusedRequests) -> Result<u64, LocalError> {
        let RefusedRequests { api, code, times, topic, client_id } = requests;
        if !can_be_refused(api) {
            return Err(LocalError::CannotRefuse { api });
        }
        if topic.is_some() && !can_be_refused_for_a_topic(api) {
            return Err(LocalError::CannotRefuseTopic { api });
        }
        let fault = self.refusals.fetch_add(1, Ordering::Relaxed);
        let effect = RequestFaultEffect::Refuse(code.code());
        let order = RequestFault { id: fault, api: api as i16, effect, left: times, topic, client_id };
        self.send_to_running(id, Order::Refuse(order)).await.map(|_| fault)
    }

    /// Lets a running broker interrupt requests. Returns the id of the fault, which ends with the broker.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn interrupt(&self, id: NodeId, requests: InterruptedRequests) -> Result<u64, LocalError> {
        let InterruptedRequests { api, interruption, times, topic, client_id, selection } = requests;
        let fault = self.refusals.fetch_add(1, Ordering::Relaxed);
        let effect = RequestFaultEffect::Interrupt(interruption, selection);
        let order = RequestFault { id: fault, api: api as i16, effect, left: times, topic, client_id };
        self.send_to_running(id, Order::Refuse(order)).await.map(|_| fault)
    }

    /// Lets a running broker begin an empty list of requests, or stop adding to its list.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn record_requests(&self, id: NodeId, is_on: bool) -> Result<(), LocalError> {
        self.send_to_running(id, Order::RecordRequests(is_on)).await.map(drop)
    }

    /// Returns the requests that a broker has recorded, from the number `start` on; `None` if it never recorded any.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn requests(&self, id: NodeId, start: u64) -> Result<Option<Vec<RequestLogEntry>>, LocalError> {
        match self.send_to_running(id, Order::Requests(start)).await? {
            Answer::Requests(requests) => Ok(requests),
            _ => Ok(None),
        }
    }

    /// Lets a running broker advertise the API versions of a release of Apache Kafka, or its own.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn advertise(&self, id: NodeId, release: Option<KafkaRelease>) -> Result<(), LocalError> {
        self.send_to_running(id, Order::Advertise(release)).await.map(drop)
    }

    /// Lets all brokers advertise their own API versions.
    pub async fn advertise_own_versions(&self) {
        let sending = self.members.iter().map(|member| member.runner.send(Order::Advertise(None)));
        futures_util::future::join_all(sending).await;
    }

    /// Removes a member from its group, as the timeout of its session would.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, or the reason why the group has no coordinator.
    pub async fn end_session(&self, group_id: &str, member_id: &str) -> Result<(), ErrorCode> {
        let order = Order::EndSession(group_id.to_owned(), member_id.to_owned());
        let asking = self.responsive().into_iter().map(|member| self.send_to_running(member.id, order.clone()));
        let answers = futures_util::future::join_all(asking).await;
        let mut codes = answers.into_iter().filter_map(|answer| match answer {
            Ok(Answer::Code(code)) => Some(ErrorCode::from_code(code)),
            _ => None,
        });
        codes.find(|code| *code != ErrorCode::NOT_COORDINATOR).unwrap_or(ErrorCode::COORDINATOR_NOT_AVAILABLE).ok()
    }

    /// Ends a fault of [`LocalCluster::refuse`] or [`LocalCluster::interrupt`].
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn end_refusal(&self, id: NodeId, fault: u64) -> Result<(), LocalError> {
        self.send_to_running(id, Order::EndRefusal(fault)).await.map(drop)
    }

    /// Returns the number of requests that are still to be refused; `None` if there is no limit.
    ///
    /// # Errors
    /// [`LocalError::NoRefusal`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn refusals_left(&self, id: NodeId, fault: u64) -> Result<Option<u64>, LocalError> {
        match self.send_to_running(id, Order::RefusalsLeft(fault)).await? {
            Answer::Left(left) => Ok(left),
            _ => Err(LocalError::NoRefusal { id }),
        }
    }

    /// Waits until all requests of a fault were refused.
    ///
    /// # Errors
    /// [`LocalError::NotRefused`] after `within`; the errors of [`LocalCluster::refusals_left`].
    pub async fn wait_refused(&self, id: NodeId, fault: u64, within: Duration) -> Result<(), LocalError> {
        tokio::select! {
            answer = self.send_to_running(id, Order::UntilRefused(fault)) => match answer? {
                Answer::Refused(true) => Ok(()),
                _ => Err(LocalError::NoRefusal { id }),
            },
            () = self.clock.sleep(within) => Err(LocalError::NotRefused { id, within }),
        }
    }

    /// Sends a command to a broker, which must run.
    async fn send_to_running(&self, id: NodeId, order: Order) -> Result<Answer, LocalError> {
        let member = self.member(id)?;
        up(member)?;
        let mut changes = self.changes.subscribe();
        let ended = async {
            while member.state().is_up() {
                // This struct has the sender, so it is not closed.
                let _ = changes.changed().await;
            }
        };
        tokio::select! {
            answer = member.runner.ask(order) => answer.ok_or(LocalError::State { id, state: "is not running" }),
            () = ended => Err(LocalError::State { id, state: "is not running anymore" }),
        }
    }
}
