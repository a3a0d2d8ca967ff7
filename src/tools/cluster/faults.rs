//! Fault injection for tests: network partitions, disk failures, rejected or interrupted requests, and expired
//! sessions.
//!
//! Each fault is sent as a [`BrokerCommand`] to the affected brokers. The cluster also stores the faults that survive a
//! broker restart (link and disk faults), and sends them to each broker at startup.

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
use super::local::{LocalCluster, LocalError, require_up};
use super::orders::{BrokerCommand, BrokerReply};

/// Selects requests for a broker to reject with an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedRequests {
    /// The API to match.
    pub api: ApiKey,
    /// The error code to respond with.
    pub code: ErrorCode,
    /// The number of requests to reject, or `None` for no limit.
    pub times: Option<u64>,
    /// If set, only the part of a request for this topic is rejected. The rest is executed.
    pub topic: Option<String>,
    /// If set, only requests with this `client.id` match.
    pub client_id: Option<String>,
}

/// Selects requests for a broker to hold or delay, or whose responses it holds or drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterruptedRequests {
    /// The API to match.
    pub api: ApiKey,
    /// The fault to apply to matching requests.
    pub interruption: TransportFault,
    /// The number of requests to interrupt, or `None` for no limit.
    pub times: Option<u64>,
    /// If set, only requests that name this topic match.
    pub topic: Option<String>,
    /// If set, only requests with this `client.id` match.
    pub client_id: Option<String>,
    /// A further filter on the matching requests.
    pub selection: RequestFaultFilter,
}

impl LocalCluster {
    /// Applies `change` to the faults on the links between brokers. A paused broker applies the change when it resumes.
    pub async fn change_links(&self, change: impl FnOnce(&mut LinkFaults)) {
        let mut links = self.link_faults.lock().await;
        change(&mut links);
        let sends = self.members.iter().map(|member| member.runner.send(BrokerCommand::Links(links.clone())));
        futures_util::future::join_all(sends).await;
        if *links == LinkFaults::default() {
            self.end_probations().await;
        }
        self.changes.send_replace(());
    }

    /// Lets the brokers that a removed fault made slow rejoin their ISRs immediately.
    async fn end_probations(&self) {
        let sends = self.members.iter().map(|member| member.runner.send(BrokerCommand::EndProbations));
        futures_util::future::join_all(sends).await;
    }

    /// Injects a disk fault into a broker. A fault with a limited number of failures requires a running broker, and is
    /// cleared when that broker stops. Any other fault survives restarts until the disk is healed.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn break_disk(&self, id: NodeId, fault: DiskFault) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let mut disk = member.disk_faults.lock().await;
        match fault.times {
            None => disk.push(fault.clone()),
            Some(_) => require_up(member)?,
        }
        member.runner.send(BrokerCommand::BreakDisk(fault)).await;
        Ok(())
    }

    /// Removes all faults from a broker's disk.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub async fn heal_disk(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let mut disk = member.disk_faults.lock().await;
        disk.clear();
        member.runner.send(BrokerCommand::HealDisk).await;
        self.end_probations().await;
        Ok(())
    }

    /// Makes a running broker reject matching requests. Returns the fault's id. The fault is cleared when the broker
    /// stops.
    ///
    /// # Errors
    /// [`LocalError::CannotRefuse`], [`LocalError::CannotRefuseTopic`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn reject_requests(&self, id: NodeId, requests: RefusedRequests) -> Result<u64, LocalError> {
        let RefusedRequests { api, code, times, topic, client_id } = requests;
        if !can_be_refused(api) {
            return Err(LocalError::CannotRefuse { api });
        }
        if topic.is_some() && !can_be_refused_for_a_topic(api) {
            return Err(LocalError::CannotRefuseTopic { api });
        }

        let fault = self.next_fault_id.fetch_add(1, Ordering::Relaxed);
        let effect = RequestFaultEffect::Refuse(code.code());
        let request_fault = RequestFault { id: fault, api: api as i16, effect, left: times, topic, client_id };
        self.send_to_running(id, BrokerCommand::Refuse(request_fault)).await.map(|_| fault)
    }

    /// Makes a running broker interrupt matching requests. Returns the fault's id. The fault is cleared when the broker
    /// stops.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn interrupt_requests(&self, id: NodeId, requests: InterruptedRequests) -> Result<u64, LocalError> {
        let InterruptedRequests { api, interruption, times, topic, client_id, selection } = requests;
        let fault = self.next_fault_id.fetch_add(1, Ordering::Relaxed);
        let effect = RequestFaultEffect::Interrupt(interruption, selection);
        let request_fault = RequestFault { id: fault, api: api as i16, effect, left: times, topic, client_id };
        self.send_to_running(id, BrokerCommand::Refuse(request_fault)).await.map(|_| fault)
    }

    /// Starts recording a running broker's requests into an empty log, or stops recording.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn record_requests(&self, id: NodeId, is_on: bool) -> Result<(), LocalError> {
        self.send_to_running(id, BrokerCommand::RecordRequests(is_on)).await.map(drop)
    }

    /// Returns a broker's recorded requests, starting at index `start`, or `None` if recording was never enabled.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn recorded_requests(&self, id: NodeId, start: u64) -> Result<Option<Vec<RequestLogEntry>>, LocalError> {
        match self.send_to_running(id, BrokerCommand::Requests(start)).await? {
            BrokerReply::Requests(requests) => Ok(requests),
            _ => Ok(None),
        }
    }

    /// Makes a running broker advertise the API versions of an Apache Kafka release. `None` restores its own versions.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn advertise(&self, id: NodeId, release: Option<KafkaRelease>) -> Result<(), LocalError> {
        self.send_to_running(id, BrokerCommand::Advertise(release)).await.map(drop)
    }

    /// Restores the default advertised API versions on all brokers.
    pub async fn advertise_own_versions(&self) {
        let sending = self.members.iter().map(|member| member.runner.send(BrokerCommand::Advertise(None)));
        futures_util::future::join_all(sending).await;
    }

    /// Removes a member from its group, as if its session had timed out.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, or the reason why the group has no coordinator.
    pub async fn end_session(&self, group_id: &str, member_id: &str) -> Result<(), ErrorCode> {
        let command = BrokerCommand::EndSession(group_id.to_owned(), member_id.to_owned());
        let requests =
            self.responsive_members().into_iter().map(|member| self.send_to_running(member.id, command.clone()));
        let responses = futures_util::future::join_all(requests).await;
        let mut codes = responses.into_iter().filter_map(|answer| match answer {
            Ok(BrokerReply::Code(code)) => Some(ErrorCode::from_code(code)),
            _ => None,
        });
        codes.find(|code| *code != ErrorCode::NOT_COORDINATOR).unwrap_or(ErrorCode::COORDINATOR_NOT_AVAILABLE).ok()
    }

    /// Removes a fault injected by [`LocalCluster::reject_requests`] or [`LocalCluster::interrupt_requests`].
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn end_refusal(&self, id: NodeId, fault: u64) -> Result<(), LocalError> {
        self.send_to_running(id, BrokerCommand::EndRefusal(fault)).await.map(drop)
    }

    /// Returns how many more requests the fault will reject, or `None` if it has no limit.
    ///
    /// # Errors
    /// [`LocalError::NoRefusal`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn refusals_left(&self, id: NodeId, fault: u64) -> Result<Option<u64>, LocalError> {
        match self.send_to_running(id, BrokerCommand::RefusalsLeft(fault)).await? {
            BrokerReply::Left(left) => Ok(left),
            _ => Err(LocalError::NoRefusal { id }),
        }
    }

    /// Waits until a fault has rejected its configured number of requests.
    ///
    /// # Errors
    /// [`LocalError::NotRefused`] after `within`; the errors of [`LocalCluster::refusals_left`].
    pub async fn wait_refused(&self, id: NodeId, fault: u64, within: Duration) -> Result<(), LocalError> {
        tokio::select! {
            answer = self.send_to_running(id, BrokerCommand::UntilRefused(fault)) => match answer? {
                BrokerReply::Refused(true) => Ok(()),
                _ => Err(LocalError::NoRefusal { id }),
            },
            () = self.clock.sleep(within) => Err(LocalError::NotRefused { id, within }),
        }
    }

    /// Sends a command to a running broker. Fails if the broker is down, or goes down before it responds.
    async fn send_to_running(&self, id: NodeId, command: BrokerCommand) -> Result<BrokerReply, LocalError> {
        let member = self.member(id)?;
        require_up(member)?;

        let mut changes = self.changes.subscribe();
        let ended = async {
            while member.state().is_up() {
                // Cannot fail, because `self` owns the sender.
                let _ = changes.changed().await;
            }
        };
        tokio::select! {
            answer = member.runner.call(command) => answer.ok_or(LocalError::State { id, state: "is not running" }),
            () = ended => Err(LocalError::State { id, state: "is not running anymore" }),
        }
    }
}
