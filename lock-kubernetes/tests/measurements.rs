//! Measures fairness, failover time and the request rate with separate processes, next to
//! `kube-lease-manager` and client-go. It prints the results as tables, and takes three minutes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test fails by panicking, and this one reports figures"
)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs};

use kube_lease_manager::LeaseManagerBuilder;
use lock_core::LockClient;
use lock_harness::kubernetes::{NAMESPACE, Server};
use lock_harness::{Process, Signal, wait_until};
use lock_kubernetes::{KubernetesConfig, KubernetesProvider, kube};
use lock_recipes::{Election, Term};
use tokio::signal::unix::{SignalKind, signal};

/// client-go's default lease duration, which all contenders use.
const LEASE: Duration = Duration::from_secs(15);
const CONTENTION: Duration = Duration::from_secs(20);
const COUNTING: Duration = Duration::from_secs(120);
const FAILOVERS: u32 = 5;
const LIBRARIES: [&str; 3] = ["leasehold", "kube-lease-manager", "client-go"];

/// What every contender logs when it becomes the leader, in client-go's words.
const LEADS: &str = "successfully acquired lease";

fn main() {
    if let [_, flag, role, kubeconfig, key] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--child"
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(child(role, kubeconfig.as_ref(), key));
    }
    let cluster = Cluster::start();
    fairness(&cluster);
    println!("| Library | Graceful stop | `kill -9` | Leader | Standby |");
    scope(|threads| {
        for library in LIBRARIES {
            let cluster = &cluster;
            threads.spawn(move || {
                let [stop, kill] = [Signal::TERM, Signal::KILL]
                    .map(|signal| threads.spawn(move || failover(cluster, library, signal)));
                let [leader, standby] = requests_per_hour(cluster, library);
                let [stop, kill] = [stop, kill].map(|thread| thread.join().unwrap());
                println!("| {library} | {stop} | {kill} | {leader} | {standby} |");
            });
        }
    });
}

struct Cluster {
    server: Server,
    directory: PathBuf,
}

impl Cluster {
    /// Starts a server that logs each request for a Lease.
    fn start() -> Self {
        let directory = lock_harness::directory().keep();
        let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\n\
                      omitStages: [ResponseStarted, ResponseComplete]\n\
                      rules: [{level: Metadata, resources: [{group: coordination.k8s.io}]}]";
        fs::write(directory.join("policy"), policy).unwrap();
        let server = Server::with(&[
            format!("--audit-policy-file={}/policy", directory.display()),
            format!("--audit-log-path={}/audit", directory.display()),
        ]);
        Self { server, directory }
    }

    /// Starts a process under a new service account.
    fn spawn(&self, role: &str, key: &str, account: &str) -> Process {
        let server = &self.server;
        server.kubectl(&["create", "serviceaccount", account]);
        let subject = format!("--serviceaccount={NAMESPACE}:{account}");
        // The scheduler needs more than Leases, and `kube-lease-manager` needs `patch`.
        let [kind, rights] = match role {
            "client-go" | "kube-lease-manager" => {
                ["clusterrolebinding", "--clusterrole=cluster-admin"]
            }
            _ => ["rolebinding", "--role=locks"],
        };
        server.kubectl(&["create", kind, account, rights, &subject]);
        let token = server.token_of(account);
        if role == "client-go" {
            return server.contender(&token, NAMESPACE, key, [LEASE.as_secs_f32(), 10.0, 2.0]);
        }
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--child", role]).arg(server.kubeconfig(server.port, &token)).arg(key);
        Process::server(&mut command, &self.directory.join(account), Signal::KILL)
    }

    fn requests_of(&self, account: &str) -> usize {
        let user = format!(r#""username":"system:serviceaccount:{NAMESPACE}:{account}""#);
        fs::read_to_string(self.directory.join("audit")).unwrap().matches(&user).count()
    }
}

fn wait_for(process: &Process, text: &str) {
    wait_until(|| process.log().to_lowercase().contains(text));
}

/// Runs these roles on one key, and returns the turns and the longest wait in milliseconds of each.
fn contend(cluster: &Cluster, key: &str, roles: &[&str]) -> Vec<(f64, f64)> {
    let spawn =
        |(number, role): (usize, &&str)| cluster.spawn(role, key, &format!("{key}-{number}"));
    let processes: Vec<_> = roles.iter().enumerate().map(spawn).collect();
    processes.iter().for_each(|process| wait_for(process, "turn"));
    let began = unix_millis();
    sleep(CONTENTION);
    let period = began..unix_millis();
    let summary = |process: &Process| {
        let log = process.log();
        let turns = log.lines().filter_map(|line| line.strip_prefix("turn ")?.split_once(' '));
        let turns = turns.filter(|(at, _)| period.contains(&at.parse().unwrap()));
        let waits = turns.filter_map(|(_, waited)| waited.parse().ok());
        waits.fold((0.0, 0.0), |(count, longest), waited: f64| (count + 1.0, waited.max(longest)))
    };
    processes.iter().map(summary).collect()
}

/// Covers M3.
fn fairness(cluster: &Cluster) {
    let all = contend(cluster, "writers", &["writer"; 8]);
    let turns: Vec<_> = all.iter().map(|(turns, _)| *turns).collect();
    let longest = all.iter().map(|(_, longest)| *longest).fold(0.0, f64::max);
    let jain = turns.iter().sum::<f64>().powi(2) / (8.0 * turns.iter().map(|n| n * n).sum::<f64>());
    println!("eight writers: turns {turns:?}, Jain's index {jain:.4}, longest wait {longest} ms");
    assert!(jain >= 0.99);

    let all = contend(cluster, "readers", &["reader", "reader", "reader", "reader", "writer"]);
    println!("four readers and a writer, turns and longest wait in ms: {all:?}");
    assert!(all[4].0 >= all[0].0 / 2.0 && all[4].0 > 0.0);
}

/// Returns the median and the range of the time from a signal to the next leader.
fn failover(cluster: &Cluster, library: &str, signal: Signal) -> String {
    let key = format!("{library}-{}", signal.as_raw());
    let mut leader = cluster.spawn(library, &key, &key);
    let mut times = Vec::new();
    wait_for(&leader, LEADS);
    for round in 0..FAILOVERS {
        let standby = cluster.spawn(library, &key, &format!("{key}-{round}"));
        wait_for(&standby, "attempting");
        // Spreads the rounds over the contenders' renewal and polling cycles.
        sleep(Duration::from_secs(2) + Duration::from_millis(1_100) * round);
        leader.signal(signal);
        let signalled = Instant::now();
        wait_for(&standby, LEADS);
        times.push(signalled.elapsed().as_secs_f64());
        leader = standby;
    }
    times.sort_by(f64::total_cmp);
    format!("{:.2} s ({:.2} to {:.2})", times[times.len() / 2], times[0], times[times.len() - 1])
}

fn requests_per_hour(cluster: &Cluster, library: &str) -> [usize; 2] {
    let accounts = ["leader", "standby"].map(|role| format!("{library}-{role}"));
    let leader = cluster.spawn(library, library, &accounts[0]);
    wait_for(&leader, LEADS);
    let standby = cluster.spawn(library, library, &accounts[1]);
    wait_for(&standby, "attempting");
    sleep(Duration::from_secs(5));
    let before = accounts.each_ref().map(|account| cluster.requests_of(account));
    sleep(COUNTING);
    assert!(!standby.log().to_lowercase().contains(LEADS), "{library} changed its leader");
    let periods = usize::try_from(3_600 / COUNTING.as_secs()).unwrap();
    [0, 1].map(|one| (cluster.requests_of(&accounts[one]) - before[one]) * periods)
}

fn unix_millis() -> u128 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis()
}

#[allow(deprecated, reason = "rustls prefers aws-lc, but our `tls` feature uses ring")]
async fn child(role: &str, kubeconfig: &Path, key: &str) {
    let mut stopped = signal(SignalKind::terminate()).unwrap();
    if role == "kube-lease-manager" {
        rustls::crypto::ring::default_provider().install_default().unwrap();
        let config = kube::config::Kubeconfig::read_from(kubeconfig).unwrap();
        let mut config = kube::Config::try_from(config).unwrap();
        config.proxy_url = None;
        let manager = LeaseManagerBuilder::new(config.try_into().unwrap(), key);
        let manager =
            manager.with_namespace(NAMESPACE).with_duration(LEASE.as_secs()).with_grace(5);
        let (mut states, task) = manager.build().await.unwrap().watch().await;
        println!("attempting");
        states.wait_for(|leads| *leads).await.unwrap();
        println!("{LEADS}");
        stopped.recv().await;
        drop(states); // releases the Lease
        return drop(task.await.unwrap().unwrap());
    }
    let provider = KubernetesProvider::connect(KubernetesConfig::new().kubeconfig(kubeconfig));
    let locks = LockClient::new(provider.await.unwrap());
    if role == "leasehold" {
        let candidate = Election::new(&locks, key).ttl(LEASE).candidate("pod").unwrap();
        let stop = candidate.stop_token();
        tokio::spawn(async move { stopped.recv().await.map(|()| stop.cancel()) });
        println!("attempting");
        let lead = async |term: Term| {
            println!("{LEADS}");
            term.over().await;
        };
        return assert_eq!(candidate.run(lead).await.unwrap(), Some(()));
    }
    loop {
        let lock = locks.lock(key);
        let began = Instant::now();
        let (lock, hold) = if role == "reader" { (lock.shared(), 200) } else { (lock, 20) };
        let guard = lock.acquire().await.unwrap();
        println!("turn {} {}", unix_millis(), began.elapsed().as_millis());
        tokio::time::sleep(Duration::from_millis(hold)).await;
        guard.release().await.unwrap();
    }
}
