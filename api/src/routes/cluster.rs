//! Routes for the cluster as a whole: membership, certificates and rebalancing.

mod group;
pub(crate) mod member;

use basalt_service::cluster::{self as service, get, put, rebalance};
use basalt_service::outcome::Outcome;
use basalt_types::cluster::{Certificate, Cluster, Put, WebCertificate};

use crate::call::HttpCall;
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/cluster",
            Access::Unrestricted,
            Need::ViewCluster,
            get,
            "Membership of this server in a cluster.",
        )
        .served_on_unix_socket_without_cluster()
        .returns_with_etag::<Cluster>(),
        Route::put("/1.0/cluster", Access::Unrestricted, Need::EditCluster, put, "Creates, joins or leaves a cluster.")
            .served_on_unix_socket_without_cluster()
            .takes_json::<Put>()
            .starts_operation(),
        Route::put(
            "/1.0/cluster/certificate",
            Access::Unrestricted,
            Need::EditCluster,
            put_certificate,
            "Replaces the certificate of the API.",
        )
        .takes_json::<Certificate>()
        .returns_nothing(),
        Route::put(
            "/1.0/cluster/web-certificate",
            Access::Unrestricted,
            Need::EditCluster,
            put_web_certificate,
            "Replaces the certificate for browsers.",
        )
        .takes_json::<WebCertificate>()
        .returns_nothing(),
        Route::post(
            "/1.0/cluster/ca",
            Access::Unrestricted,
            Need::EditCluster,
            service::ca_rotation::post,
            "Replaces the CA of the cluster, and the key and the certificate of each member.",
        )
        .starts_operation(),
        Route::get(
            "/1.0/cluster/rebalance",
            Access::Unrestricted,
            Need::ViewCluster,
            rebalance::get,
            "Moves that would balance the load of the members.",
        )
        .returns::<Vec<basalt_types::migration::Plan>>(),
        Route::post(
            "/1.0/cluster/rebalance",
            Access::Unrestricted,
            Need::EditCluster,
            rebalance::post,
            "Balances the load of the members.",
        )
        .takes_json::<basalt_types::cluster::RebalancePost>()
        .starts_operation(),
    ]
    .into_iter()
    .chain(group::routes())
    .chain(member::routes())
    .collect()
}

async fn put_certificate(call: HttpCall, body: Certificate) -> Outcome {
    // The closure checks the certificate and its key by building the TLS settings of the API from them.
    service::set_api_certificate(call.into(), body, |certificate, key| {
        crate::serve::tls::public_config(certificate, key).map(drop)
    })
    .await
}

async fn put_web_certificate(call: HttpCall, body: WebCertificate) -> Outcome {
    let check_key_pair = |certificate: &str, key: &str| {
        let acme_challenge = None;
        crate::serve::tls::web_config(certificate, key, acme_challenge).map(drop)
    };
    service::set_web_certificate(call.into(), body, check_key_pair).await
}
