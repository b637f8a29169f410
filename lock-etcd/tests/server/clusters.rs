//! Endpoints that belong to different clusters, as after a member has lost its data.

use std::assert_matches;

use lock_core::backend::{Attempt, Renewal};
use lock_core::{Error, LockProvider as _};
use lock_etcd::EtcdProvider;
use lock_harness::etcd::{Cluster, PREFIX};
use lock_harness::{Port, Proxy};

use crate::support::{attempt, claim, config, grant, provider, renew, unique_prefix, until};

/// Covers E1.
#[tokio::test]
async fn new_client_joins_the_cluster_that_most_endpoints_belong_to() {
    let cluster = Cluster::common();
    let wiped = Cluster::single(&[]);
    let prefix = unique_prefix();
    let ports = [&wiped.members[0], &cluster.members[1], &cluster.members[2]].map(|one| one.port);
    let _held = grant(&provider(&ports[1..], &prefix).await, "k").await;
    let rival = provider(&ports, &prefix).await.lock(claim("k"));
    assert_matches!(attempt(&*rival).await, Attempt::Held(_));

    let tied = [ports[0], ports[1]];
    until("both clusters respond", async || {
        let error = EtcdProvider::connect(config(&tied, &prefix)).await.unwrap_err();
        error.is_misconfigured() && error.to_string().contains("different etcd clusters")
    })
    .await;
}

/// Covers E1.
#[tokio::test]
async fn running_client_stays_with_its_cluster_until_that_is_gone() {
    let cluster = Cluster::common();
    let wiped = Cluster::single(&[]);
    let prefix = unique_prefix();
    let proxies = [0, 1, 2].map(|index| Proxy::to(cluster.members[index].port));
    let store = provider(&proxies.each_ref().map(|proxy| proxy.port), &prefix).await;
    let (lock, granted) = grant(&store, "k").await;
    let lead_to_wiped = |proxy: &Proxy| {
        proxy.redirect(wiped.members[0].port);
        proxy.cut();
    };
    // In one of the rounds, the client is not on the member that remains.
    for remaining in [0, 1] {
        proxies[remaining].redirect(cluster.members[remaining].port);
        lead_to_wiped(&proxies[1 - remaining]);
        lead_to_wiped(&proxies[2]);
        assert_eq!(renew(&*lock).await, Renewal::Renewed(granted));
    }
    proxies.iter().for_each(lead_to_wiped);
    assert_eq!(renew(&*lock).await, Renewal::Lost);
    grant(&store, "k").await;
}

/// Covers E1.
#[tokio::test]
async fn lone_member_is_refused_while_the_other_endpoints_are_down() {
    let cluster = Cluster::common();
    let wiped = Cluster::single(&[]);
    let prefix = unique_prefix();
    let closed = [Port::reserve(), Port::reserve()];
    let with_closed = |port| [closed[0].number(), port, closed[1].number()];
    let is_refusal = |error: Error| {
        error.is_unavailable() && error.to_string().contains("remove the other endpoints")
    };

    let lone = wiped.members[0].port;
    let new_client = async || EtcdProvider::connect(config(&with_closed(lone), &prefix)).await;
    until("a new client refuses it", async || is_refusal(new_client().await.unwrap_err())).await;

    // The only endpoint that responds is enough if its cluster has other members.
    let proxy = Proxy::to(cluster.members[0].port);
    let store = provider(&with_closed(proxy.port), &prefix).await;
    let (holder, granted) = grant(&store, "k").await;
    proxy.redirect(lone);
    proxy.cut();
    let rival = store.lock(claim("k"));
    until("a running one too", async || is_refusal(rival.try_acquire().await.unwrap_err())).await;
    proxy.redirect(cluster.members[0].port);
    assert_eq!(renew(&*holder).await, Renewal::Renewed(granted));
}

#[tokio::test]
async fn lone_member_is_used_if_it_is_known_or_most_endpoints_lead_to_it() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let proxies = [(); 3].map(|()| Proxy::to(port));
    let store = provider(&proxies.each_ref().map(|proxy| proxy.port), PREFIX).await;
    proxies[..2].iter().for_each(|proxy| proxy.refuse(true));
    proxies.iter().for_each(Proxy::cut);
    grant(&store, "known").await;

    grant(&provider(&[proxies[0].port, port, port], PREFIX).await, "most").await;
    grant(&provider(&[proxies[0].port, port], PREFIX).await, "one of two").await;
}

/// Covers W3.
#[tokio::test]
async fn member_without_a_leader_is_reported_rather_than_those_that_hang() {
    let cluster = Cluster::start();
    cluster.members[..2].iter().for_each(|member| member.process().freeze());
    let ports: Vec<_> = cluster.members.iter().map(|member| member.port).collect();
    until("the error says what the third member said", async || {
        let config = config(&ports, PREFIX).connect_timeout(std::time::Duration::from_secs(3));
        EtcdProvider::connect(config).await.unwrap_err().to_string().contains("no leader")
    })
    .await;
}
