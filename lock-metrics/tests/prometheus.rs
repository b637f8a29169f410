//! Runs the dashboard and alert queries against a real Prometheus, which must be installed.
//! `alerts/` tests when the alerts fire.
//!
//! With `LOCK_PICTURE=<file>`, it also plots the panels, as in `grafana/picture.svg`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use lock_core::{LockClient, Result};
use lock_harness::{Port, Process, Signal};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_metrics::MetricsObserver;
use lock_recipes::{Election, Job, Once, Schedule};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use serde_json::Value;

const SECONDS: [f64; 10] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0, 600.0, 3600.0];

/// The duration of the healthy phase, and of the failing phase that follows it.
const PHASE: Duration = Duration::from_secs(20);

static IS_FAILING: AtomicBool = AtomicBool::new(false);

struct Server {
    _process: Process,
    port: Port,
}

#[test]
fn every_rule_evaluates_and_every_panel_has_data() {
    let buckets = Matcher::Suffix("_duration_seconds".into());
    let builder = PrometheusBuilder::new().set_buckets_for_metric(buckets, &SECONDS).unwrap();
    let port = serve(builder.install_recorder().unwrap());
    std::thread::spawn(work);
    let directory = lock_harness::directory();
    let server = start(directory.path(), port);

    let dashboard: Value = serde_json::from_str(include_str!("../grafana/dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let began = SystemTime::now();
    std::thread::sleep(PHASE);
    IS_FAILING.store(true, Ordering::SeqCst);
    std::thread::sleep(PHASE);
    let rules = server.get("/api/v1/rules");
    let groups = rules["groups"].as_array().unwrap();
    let alerts: Vec<_> = groups.iter().flat_map(|it| it["rules"].as_array().unwrap()).collect();
    assert_eq!(alerts.len(), 13, "{rules}");
    for alert in alerts {
        assert_eq!(alert["health"], "ok", "{alert}");
    }
    for panel in panels {
        for target in panel["targets"].as_array().unwrap() {
            let response = server.query(&expand_query(target));
            let number = |one: &Value| one["value"][1].as_str().unwrap().parse::<f64>().unwrap();
            let is_shown = response.iter().any(|one| number(one).is_finite());
            assert!(is_shown, "{} shows nothing for {}", panel["title"], target["legendFormat"]);
        }
    }
    if let Some(path) = std::env::var_os("LOCK_PICTURE") {
        std::fs::write(path, draw(&server, panels, began)).unwrap();
    }
}

/// Returns a dashboard query with its variables substituted.
fn expand_query(target: &Value) -> String {
    let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "10s");
    let variables = ["$service", "$provider", "$client", "$class"];
    variables.into_iter().fold(query, |query, variable| query.replace(variable, ".*"))
}

/// Serves the metrics over HTTP and returns the port.
fn serve(metrics: PrometheusHandle) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]);
            let text = metrics.render();
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n";
            let _ = write!(stream, "{head}Content-Length: {}\r\n\r\n{text}", text.len());
        }
    });
    port
}

/// Generates lock traffic. Each round takes minutes of virtual time but almost no real time.
fn work() {
    let client = LockClient::builder(MemoryProvider::new()).name("billing");
    let steady = client.observer(MetricsObserver::new()).build().unwrap();
    std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run_recipes(steady)).unwrap();
    });
    for round in 0..=u64::MAX {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let store = MemoryProvider::new();
            let faults = Faults::new();
            let provider = faults.around(store.clone());
            let observer = MetricsObserver::new();
            let locks = LockClient::builder(provider).name("billing").observer(observer);
            let locks = locks.build().unwrap();
            let is_failing = IS_FAILING.load(Ordering::SeqCst);
            let held = Duration::from_millis(if is_failing { 50_000 } else { 20 + round % 7 * 30 });
            let one =
                async || locks.lock("invoice").run(async |_| tokio::time::sleep(held).await).await;
            let _ = tokio::join!(one(), one(), one());
            if is_failing {
                let lost = locks.lock("lost").acquire().await.unwrap();
                store.take_over("lost").unwrap();
                lost.lost().await;
                faults.always(Verb::TryAcquire, Fault::LoseAnswer);
                let _ = locks.lock("undone").no_wait().acquire().await;
                faults.clear();
                locks.drain().await;
                let late = locks.lock("late").acquire().await.unwrap();
                faults.always(Verb::Renew, Fault::unavailable());
                faults.always(Verb::Release, Fault::unavailable());
                late.lease().at_risk().await;
                drop(late);
                tokio::time::sleep(Duration::from_secs(200)).await;
                faults.clear();
            }
            locks.drain().await;
        });
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Runs recipes in real time, under a leader that has a standby and holds another lock.
async fn run_recipes(locks: LockClient) -> Result<()> {
    let job = Job::builder(&locks, "report").build()?;
    let once = Once::new(&locks, "payment", PHASE)?;
    let _held = locks.lock("export").acquire().await?;
    let work = async |_| {
        tokio::time::sleep(Duration::from_millis(200)).await;
        Result::<()>::Ok(())
    };
    let served = Job::builder(&locks, "sweep").build()?;
    let operator = served.clone();
    tokio::spawn(async move {
        served.serve(Schedule::every(PHASE / 5), async |_| Result::<()>::Ok(())).await
    });
    tokio::spawn(async move {
        tokio::time::sleep(PHASE / 2).await;
        operator.pause("maintenance", Some(SystemTime::now() + PHASE / 2)).await
    });
    let candidate = Election::new(&locks, "outbox").candidate("first")?;
    let lead = candidate.run(async |_| {
        tokio::spawn(locks.lock("outbox").standby().wait_forever().acquire());
        for key in 0..=u32::MAX {
            let _ = job.run_now(work).await.unwrap();
            let _ = once.run((key / 3).to_string(), work).await.unwrap();
        }
    });
    lead.await.map(drop)
}

fn start(directory: &std::path::Path, metrics: u16) -> Server {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/grafana/alerts.yaml");
    let target = format!("{{ targets: ['127.0.0.1:{metrics}'], labels: {{ instance: web-1 }} }}");
    let config = format!(
        "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
         rule_files: [{rules}]\n\
         scrape_configs: [{{ job_name: billing, static_configs: [{target}] }}]\n"
    );
    std::fs::write(directory.join("prometheus.yml"), config).unwrap();
    let port = Port::reserve();
    let address = format!("127.0.0.1:{}", port.number());
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    command.arg(format!("--web.listen-address={address}")).current_dir(directory);
    let mut process = Process::server(&mut command, &directory.join("log"), Signal::KILL);
    process.wait_until_ready(|| TcpStream::connect(&address).is_ok());
    Server { _process: process, port }
}

impl Server {
    fn get(&self, path: &str) -> Value {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port.number())).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        let response: Value =
            serde_json::from_str(body).unwrap_or_else(|_| panic!("{path}: {response}"));
        assert_eq!(response["status"], "success", "{path}: {response}");
        response["data"].clone()
    }

    fn query(&self, query: &str) -> Vec<Value> {
        let response = self.get(&format!("/api/v1/query?query={}", escaped(query)));
        response["result"].as_array().unwrap().clone()
    }
}

fn escaped(query: &str) -> String {
    query.bytes().fold(String::new(), |mut text, byte| {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' => text.push(char::from(byte)),
            _ => write!(text, "%{byte:02X}").unwrap(),
        }
        text
    })
}

/// The width and height of a panel in the picture.
const PANEL: (f64, f64) = (480.0, 180.0);

/// One colour for each line of a panel.
const COLOURS: [&str; 9] = [
    "#1f5fbf", "#e67700", "#2b8a3e", "#d62728", "#7b3fc4", "#8c564b", "#d6409f", "#0c99a8",
    "#222222",
];

/// A line's legend, and its values by seconds since the start of the plot.
type Series = (String, Vec<(f64, f64)>);

/// Plots the panels as an SVG, with one line per series as in Grafana.
fn draw(server: &Server, panels: &[Value], began: SystemTime) -> String {
    let start = began.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let width = 2.0 * PANEL.0;
    let height = panels.len().div_ceil(2) as f64 * PANEL.1;
    let mut text = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' \
         font-family='sans-serif' font-size='11'>\n\
         <rect width='100%' height='100%' fill='white'/>\n"
    );
    for (number, panel) in panels.iter().enumerate() {
        let left = PANEL.0 * (number % 2) as f64;
        let top = PANEL.1 * (number / 2) as f64;
        let plot = draw_panel(panel, &read_series(server, panel, start));
        writeln!(text, "<g transform='translate({left} {top})'>\n{plot}</g>").unwrap();
    }
    text + "</svg>\n"
}

/// Returns the series of a panel during both phases, from the Unix time `start` on.
fn read_series(server: &Server, panel: &Value, start: u64) -> Vec<Series> {
    let end = start + 2 * PHASE.as_secs();
    let mut series = Vec::new();
    for target in panel["targets"].as_array().unwrap() {
        let query = escaped(&expand_query(target));
        let path = format!("/api/v1/query_range?query={query}&start={start}&end={end}&step=1");
        for one in server.get(&path)["result"].as_array().unwrap() {
            let mut name = target["legendFormat"].as_str().unwrap().to_owned();
            for (label, value) in one["metric"].as_object().unwrap() {
                name = name.replace(&format!("{{{{{label}}}}}"), value.as_str().unwrap());
            }
            let points = one["values"].as_array().unwrap().iter().map(|point| {
                let value: f64 = point[1].as_str().unwrap().parse().unwrap();
                (point[0].as_f64().unwrap() - start as f64, value)
            });
            let points = points.filter(|(_, value)| value.is_finite()).collect();
            series.push((name.replace(" {{class}}", ""), points));
        }
    }
    series
}

/// Draws a panel's title, axes, lines and legend.
fn draw_panel(panel: &Value, series: &[Series]) -> String {
    let left = 62.0;
    let right = 280.0;
    let top = 36.0;
    let bottom = 150.0;
    let title = panel["title"].as_str().unwrap();
    assert!(series.len() <= COLOURS.len(), "{title} has more lines than there are colours");
    let values = || series.iter().flat_map(|(_, points)| points.iter().map(|point| point.1));
    let min = -round_up(-values().fold(0.0, f64::min));
    let max = round_up(values().fold(1e-3, f64::max));
    let seconds = 2.0 * PHASE.as_secs_f64();
    let x = |at: f64| left + at / seconds * (right - left);
    let y = |value: f64| bottom - (value - min) / (max - min) * (bottom - top);

    let mut lines = vec![format!("<text x='10' y='22' font-weight='bold'>{title}</text>")];
    let label = |x: f64, y: f64, anchor: &str, text: String| {
        format!("<text x='{x}' y='{y:.0}' text-anchor='{anchor}' fill='#666'>{text}</text>")
    };
    let unit = panel["fieldConfig"]["defaults"]["unit"].as_str().unwrap();
    for value in [0.0, max].into_iter().chain((min < 0.0).then_some(min)) {
        lines.push(format!("<path d='M{left} {:.0}H{right}' stroke='#ddd'/>", y(value)));
        lines.push(label(left - 6.0, y(value) + 4.0, "end", with_unit(value, unit)));
    }
    for at in [0.0, seconds / 2.0, seconds] {
        lines.push(format!("<path d='M{} {top}V{}' stroke='#ddd'/>", x(at), bottom + 4.0));
        lines.push(label(x(at), bottom + 16.0, "middle", format!("0:{at:02}")));
    }
    for (index, ((name, points), colour)) in series.iter().zip(COLOURS).enumerate() {
        // A series that is absent for a while leaves a gap.
        for part in points.chunk_by(|before, after| after.0 - before.0 <= 1.0) {
            let part = part.iter().map(|&(at, value)| format!("{:.0},{:.1}", x(at), y(value)));
            let part = part.collect::<Vec<_>>().join(" ");
            lines.push(format!(
                "<polyline points='{part}' stroke='{colour}' fill='none' stroke-width='1.5'/>"
            ));
        }
        // Equal lines hide each other, so the legend has the last value of each.
        let last = points.last().map_or_else(String::new, |point| with_unit(point.1, unit));
        let x = right + 12.0;
        let y = top + 8.0 + 13.0 * index as f64;
        lines.push(format!("<text x='{x}' y='{y}' fill='{colour}'>{name} ({last})</text>"));
    }
    lines.join("\n") + "\n"
}

/// Formats a value in one of Grafana's units.
fn with_unit(value: f64, unit: &str) -> String {
    match unit {
        "s" if value > 0.0 && value < 1.0 => format!("{:.0} ms", value * 1e3),
        "s" => format!("{value:.0} s"),
        "ops" => format!("{value:.1}/s"),
        _ => format!("{value:.0}"),
    }
}

/// Rounds up to one significant digit, for the end of an axis.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 {
        return 0.0;
    }
    let magnitude = 10_f64.powf(value.log10().floor());
    (value / magnitude).ceil() * magnitude
}
