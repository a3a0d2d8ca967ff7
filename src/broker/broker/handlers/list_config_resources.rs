//! ListConfigResources (key 74): returns the resources that may have configs.
//!
//! Versions 0-1 are served. 0 lists client metrics subscriptions, and 1 lists resources by type.
//!
//! Rules
//!   types   2 topics, 4 brokers, 8 broker loggers, 16 client metrics, 32 groups; an empty list means all
//!   others  UNSUPPORTED_VERSION

use strandline_metadata::{MetadataImage, ResourceType};
use strandline_protocol::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
const KNOWN: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ApiHandlerOutcome<ListConfigResourcesResponse> {
    let requested = match (context.version, request.resource_types.is_empty()) {
        // Version 0 is ListClientMetricsResources, which has no type filter.
        (0, _) => vec![CLIENT_METRICS],
        (_, true) => KNOWN.to_vec(),
        (_, false) => request.resource_types,
    };
    if requested.iter().any(|kind| !KNOWN.contains(kind)) {
        let error_code = ErrorCode::UNSUPPORTED_VERSION;
        return ApiHandlerOutcome::Reply(ListConfigResourcesResponse { error_code, ..Default::default() });
    }

    let mut config_resources = Vec::new();
    let mut list = |kind: i8, names: Vec<Str>| {
        let resources = names.into_iter().map(|name| ConfigResource { resource_name: name, resource_type: kind });
        config_resources.extend(resources);
    };

    if requested.contains(&TOPIC) {
        list(TOPIC, metadata.read(|image| image.topics().map(|topic| Str::from(topic.name.as_str())).collect()));
    }
    for kind in [ResourceType::Group, ResourceType::ClientMetrics] {
        if requested.contains(&(kind as i8)) {
            let names = |image: &MetadataImage| image.resources_with_configs(kind).map(Str::from).collect();
            list(kind as i8, metadata.read(names));
        }
    }
    for kind in [BROKER, BROKER_LOGGER] {
        if requested.contains(&kind) {
            let ids =
                |image: &MetadataImage| image.live_brokers().map(|broker| Str::from(broker.id.to_string())).collect();
            list(kind, metadata.read(ids));
        }
    }

    ApiHandlerOutcome::Reply(ListConfigResourcesResponse { config_resources, ..Default::default() })
}
