//! The page of `cargo sim scale`: the throughput of each cluster, and what each of its cores was doing.

use super::core::{COSTS, Usage};
use super::{Measured, Scale};

const HEAD: &str = "<!doctype html><meta charset=utf-8><title>kapu: scale</title><style>
body { font: 15px system-ui, sans-serif; max-width: 60em; margin: 2em auto }
h2 { font-size: 1em; margin: 1.5em 0 .4em } span { padding: .2em .5em }
.ideal, .core { background: #eee } .ideal div { background: #555; height: 1em }
.cores { display: flex; gap: 1px; height: 8em; margin-top: .4em }
.core { flex: 1; display: flex; flex-direction: column-reverse }
.w0 { background: #6c9 } .w1 { background: #7bf } .w2 { background: #fa4 } .w3 { background: #d9b } .w4 { background: #ed5 }
</style><h1>Throughput and the number of nodes</h1>";

pub fn html(scale: &Scale, results: &[Measured]) -> String {
    let per_node = |result: &Measured| result.requests_per_s / result.nodes.len() as u64;
    let best = results.iter().map(per_node).max().unwrap_or_default().max(1);
    let legend = COSTS
        .iter()
        .enumerate()
        .map(|(work, (name, _))| format!("<span class=w{work}>{name}</span> "));
    let cluster = |result: &Measured| {
        let cores: String = (1..).zip(&result.nodes).map(core).collect();
        format!(
            "<h2>{}</h2><div class=ideal><div style='width:{}%'></div></div><div class=cores>{cores}</div>",
            result.line(),
            100 * per_node(result) / best
        )
    };
    format!(
        "{HEAD}<p>{} partitions, {} clients, {} % of the attempts at hot locks. A dark bar is the throughput for each node: it \
         would stay full if the cluster scaled perfectly. Each column is the core of one node. If one column is full and \
         the others are not, a hot partition limits the cluster.<p>{}{}",
        scale.partitions,
        scale.clients,
        scale.hot_percent,
        legend.collect::<String>(),
        results.iter().map(cluster).collect::<String>()
    )
}

fn core((node, usage): (u64, &Usage)) -> String {
    let part = |(work, ns): (usize, &u64)| {
        format!(
            "<div class=w{work} style='height:{:.1}%'></div>",
            100.0 * *ns as f64 / usage.total_ns as f64
        )
    };
    let parts: String = usage.busy_ns.iter().enumerate().map(part).collect();
    format!(
        "<div class=core title='node {node}: {} %'>{parts}</div>",
        usage.busy_percent()
    )
}
