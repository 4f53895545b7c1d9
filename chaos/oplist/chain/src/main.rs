//! Runs an op list on smg's chain index (the crate kv-index), for `kvbench peer`.
//!
//! Usage: chain-oplist TAPE. It prints one JSON result, in the form of `bench.Result`.

mod clock;
mod tape;

use kv_index::{ChainBlockMap, ChainIndex};
use serde_json::{json, Value};
use std::{error::Error, process::ExitCode};
use tape::{Op, Tape};

// The crate's own replay benchmark uses this allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Bytes of one entry of a worker's block map: the engine hash and its place.
const MAP_ENTRY_BYTES: usize = 16;

/// The digest of all scores; see `oplist.Answers`.
#[derive(Default)]
struct Answers {
    rows: u64,
    depth_sum: u64,
    hash: u64,
}

impl Answers {
    fn add(&mut self, request: u64, worker: u64, depth: u64) {
        self.rows += 1;
        self.depth_sum += depth;
        self.hash = self
            .hash
            .wrapping_add(splitmix64(request << 32 ^ worker << 16 ^ depth));
    }
}

fn splitmix64(x: u64) -> u64 {
    let z = x.wrapping_add(0x9E3779B97F4A7C15);
    let z = (z ^ z >> 30).wrapping_mul(0xBF58476D1CE4E5B9);
    let z = (z ^ z >> 27).wrapping_mul(0x94D049BB133111EB);
    z ^ z >> 31
}

fn measure(tape: &Tape) -> Result<Value, Box<dyn Error>> {
    let index = ChainIndex::with_max_workers(tape.workers);
    let mut maps = Vec::new();
    for worker in 0..tape.workers as u32 {
        if index.intern_worker(&worker.to_string()).ok() != Some(worker) {
            return Err(format!("the chain index has no ID for worker {worker}").into());
        }
        maps.push(ChainBlockMap::new());
    }
    let mut answers = Answers::default();
    let mut rows = Vec::with_capacity(tape.workers);
    let mut latencies = Vec::with_capacity(tape.ops.len());

    let start = clock::cpu_seconds();
    for op in &tape.ops {
        match op {
            Op::Query { request, hashes } => {
                let began = clock::ticks();
                rows.clear();
                index.score_into(hashes, |&h| h, false, |w, depth| rows.push((w, depth)));
                latencies.push(clock::ticks() - began);
                for &(worker, depth) in &rows {
                    answers.add(*request, worker.into(), depth.into());
                }
            }
            Op::Store {
                worker,
                parent,
                blocks,
            } => index
                .apply_stored(*worker, blocks, *parent, &mut maps[*worker as usize])
                .map_err(|e| format!("store for worker {worker}: {e:?}"))?,
            Op::Remove { worker, hashes } => {
                index.apply_removed(*worker, hashes, &mut maps[*worker as usize])
            }
        }
    }
    let seconds = clock::cpu_seconds() - start;

    if latencies.is_empty() {
        return Err("the op list has no query".into());
    }
    latencies.sort_unstable();
    let tick = clock::nanoseconds_per_tick();
    let percentile = |p: usize| latencies[(latencies.len() * p).div_ceil(100) - 1] as f64 * tick;
    let (stats, held) = (index.stats(), index.current_size());
    let map_bytes: usize = maps.iter().map(|m| m.capacity() * MAP_ENTRY_BYTES).sum();
    Ok(json!({"run": {
        "arm": "chain",
        "rows": answers.rows,
        "depth_sum": answers.depth_sum,
        "row_hash": format!("{:#018x}", answers.hash),
        "held": held,
        "distinct": index.entry_count(),
        "block_ops_per_cpu_second": tape.block_ops as f64 / seconds,
        "query_ns": {"p50": percentile(50), "p99": percentile(99)},
        "bytes_per_held_block": {
            "live": (stats.arena_bytes + stats.header_bytes + map_bytes) as f64 / held as f64,
        },
    }}))
}

fn run() -> Result<Value, Box<dyn Error>> {
    let path = std::env::args().nth(1).ok_or("usage: chain-oplist TAPE")?;
    let words = tape::read_words(&path).map_err(|e| format!("read {path}: {e}"))?;
    let tape = Tape::parse(&words).ok_or(format!("{path} is not an op list tape"))?;
    measure(&tape)
}

fn main() -> ExitCode {
    match run() {
        Ok(result) => {
            println!("{result}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("chain-oplist: {error}");
            ExitCode::FAILURE
        }
    }
}
