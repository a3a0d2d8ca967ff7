//! Tests for upgrading and downgrading features on a running cluster, through a broker that is not the active
//! controller.

use std::time::Duration;

use strandline_network::MetadataRequestScope;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use strandline_protocol::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::cluster::{ClusterFixture, numbers, run};

const ELIGIBLE: &str = "eligible.leader.replicas.version";

async fn update(fixture: &ClusterFixture, level: i16, upgrade_type: i8, version: i16) -> UpdateFeaturesResponse {
    let admin = fixture.admin();
    admin.network().refresh(MetadataRequestScope::All).await.unwrap();
    let controller = fixture.controller();
    let other = fixture.cluster.ids().into_iter().find(|id| *id != controller).unwrap();
    let connection = admin.network().connection(other).await.unwrap();
    let key = FeatureUpdateKey {
        feature: ELIGIBLE.into(),
        max_version_level: level,
        upgrade_type,
        ..FeatureUpdateKey::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![key], ..UpdateFeaturesRequest::default() };
    let response = connection.call_at(&request, version, Duration::from_secs(30)).await.unwrap();
    admin.close();
    response
}

/// Returns the features that the controller reports.
async fn api_versions(fixture: &ClusterFixture) -> ApiVersionsResponse {
    let admin = fixture.admin();
    admin.network().refresh(MetadataRequestScope::All).await.unwrap();
    let connection = admin.network().connection(fixture.controller()).await.unwrap();
    let request = ApiVersionsRequest {
        client_software_name: "tests".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let response = connection.call_at(&request, 4, Duration::from_secs(30)).await.unwrap();
    admin.close();
    response
}

fn level(api_versions: &ApiVersionsResponse) -> Option<i16> {
    api_versions
        .finalized_features
        .iter()
        .find(|feature| feature.name.as_str() == ELIGIBLE)
        .map(|on| on.max_version_level)
}

#[test]
fn eligible_leader_replicas_can_be_enabled_on_a_running_cluster() {
    run(async {
        let fixture = ClusterFixture::with(&[("min.insync.replicas", "2")]).await;
        fixture.create("t", 3).await;
        let before = api_versions(&fixture).await;
        assert_eq!(level(&before), Some(1));
        assert_eq!(update(&fixture, 0, 2, 2).await, UpdateFeaturesResponse::default());
        let without = api_versions(&fixture).await;
        assert_eq!(level(&without), None);
        assert!(without.finalized_features_epoch > before.finalized_features_epoch);
        let known = |api_versions: &ApiVersionsResponse| {
            let supported =
                api_versions.supported_features.iter().find(|feature| feature.name.as_str() == ELIGIBLE).cloned();
            supported.map(|feature| (feature.min_version, feature.max_version))
        };
        assert_eq!(known(&without), Some((0, 1)), "it could be on");

        // With the feature disabled, the cluster resembles one created without features. A full restart must lose no
        // records.
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..20).await;
        fixture.cluster.stop_all().await.unwrap();
        // Start the brokers concurrently, because none can register until a majority of the controllers is running.
        let starting = fixture.cluster.ids().into_iter().map(|id| fixture.cluster.start_broker(id));
        for started in futures_util::future::join_all(starting).await {
            started.unwrap();
        }
        fixture.send(&producer, "t", 20..40).await;
        assert_eq!(level(&api_versions(&fixture).await), None);
        let refused = update(&fixture, 1, 2, 2).await;
        assert_eq!(refused.error_code, ErrorCode::INVALID_UPDATE_VERSION);
        let raised = update(&fixture, 1, 1, 1).await;
        assert_eq!((raised.error_code, raised.results.len()), (ErrorCode::NONE, 1));
        assert_eq!((raised.results[0].feature.as_str(), raised.results[0].error_code), (ELIGIBLE, ErrorCode::NONE));
        assert_eq!(level(&api_versions(&fixture).await), Some(1));

        // A replica stays eligible for leadership if its removal shrinks the ISR below `min.insync.replicas`.
        let leader = fixture.leader("t");
        let others: Vec<_> = fixture.cluster.ids().into_iter().filter(|id| *id != leader).collect();
        assert_eq!(fixture.values_at(leader, "t").await, numbers(0..40));
        let eligible = || {
            let broker = fixture.cluster.running().into_iter().find(|broker| broker.node().id == leader).unwrap();
            broker.controller().read(|image| image.partition("t", 0).unwrap().eligible.clone())
        };
        fixture.cluster.stop_broker(others[0]).await.unwrap();
        assert!(eligible().is_empty());
        fixture.cluster.stop_broker(others[1]).await.unwrap();
        while eligible() != [others[1]] {
            tokio::task::yield_now().await;
        }
        drop(producer);
        fixture.cluster.stop_all().await.unwrap();
    });
}
