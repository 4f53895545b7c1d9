//! The op list file. `chaos/bench/indexbench/tape.go` defines its format.

use kv_index::{ContentHash, SequenceHash, StoredBlock};

const MAGIC: u64 = u64::from_le_bytes(*b"kv-TAPE1");
const MAX_WORKERS: u64 = 1 << 16;

/// An operation in the index's own types, so that no conversion is measured.
pub enum Op<'a> {
    Query {
        request: u64,
        hashes: &'a [u64],
    },
    Store {
        worker: u32,
        parent: Option<SequenceHash>,
        blocks: Vec<StoredBlock>,
    },
    Remove {
        worker: u32,
        hashes: Vec<SequenceHash>,
    },
}

pub struct Tape<'a> {
    pub workers: usize,
    pub block_ops: usize,
    pub ops: Vec<Op<'a>>,
}

pub fn read_words(path: &str) -> std::io::Result<Vec<u64>> {
    let word = |b: &[u8]| u64::from_le_bytes(b.try_into().expect("eight bytes"));
    Ok(std::fs::read(path)?.chunks_exact(8).map(word).collect())
}

fn halves(word: u64) -> (usize, usize) {
    (word as u32 as usize, (word >> 32) as usize)
}

impl<'a> Tape<'a> {
    /// Returns None if the words are not a valid tape.
    pub fn parse(words: &'a [u64]) -> Option<Self> {
        let (&[MAGIC, ops, contents, keys, evicted, workers @ 1..=MAX_WORKERS, _, _], rest) =
            words.split_first_chunk()?
        else {
            return None;
        };
        let (ops, rest) = rest.split_at_checked(ops.checked_mul(4)? as usize)?;
        let (contents, rest) = rest.split_at_checked(contents as usize)?;
        let (keys, rest) = rest.split_at_checked(keys as usize)?;
        let evicted = rest.get(..evicted as usize)?;

        let parse_op = |op: &[u64]| {
            let worker = Some(op[0] >> 32).filter(|&w| w < workers)? as u32;
            let ((request, length), (at, key_at)) = (halves(op[1]), halves(op[2]));
            let slice = |column: &'a [u64], at: usize| column.get(at..at + length);
            match op[0] as u8 {
                0 => Some(Op::Query {
                    request: request as u64,
                    hashes: slice(contents, at)?,
                }),
                1 => Some(Op::Store {
                    worker,
                    parent: (op[0] >> 8 & 1 == 1).then_some(SequenceHash(op[3])),
                    blocks: std::iter::zip(slice(keys, key_at)?, slice(contents, at)?)
                        .map(|(&key, &content)| StoredBlock {
                            seq_hash: SequenceHash(key),
                            content_hash: ContentHash(content),
                        })
                        .collect(),
                }),
                2 => Some(Op::Remove {
                    worker,
                    hashes: slice(evicted, at)?
                        .iter()
                        .map(|&key| SequenceHash(key))
                        .collect(),
                }),
                _ => None,
            }
        };
        Some(Tape {
            workers: workers as usize,
            block_ops: contents.len() + keys.len() + evicted.len(),
            ops: ops.chunks_exact(4).map(parse_op).collect::<Option<_>>()?,
        })
    }
}
