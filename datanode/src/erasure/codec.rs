//! The Reed-Solomon code. All inputs of a call are equally long, a multiple of 64 bytes, and from one offset of their
//! parts. No I/O.

use crate::errno::{EIO, Res, fail};
use crate::part_label::chunk_checksums;
use crate::partial_chunks::PartialChunks;
use boomfs_wire::{CHUNK, ErasureCode};
use bytes::Bytes;

/// The library's work area is up to 32 times this size. Each call also has a fixed cost.
const SHARD: usize = 256 << 10;

fn failed(error: reed_solomon_simd::Error) -> boomfs_wire::Failure {
    fail(EIO, format!("erasure coding failed: {error}"))
}

/// The parity parts for all data parts.
pub(super) fn encode(code: ErasureCode, data: &[Bytes]) -> Res<Vec<Bytes>> {
    let parity = reed_solomon_simd::encode(code.data as usize, code.parity as usize, data);
    Ok(parity
        .map_err(failed)?
        .into_iter()
        .map(Bytes::from)
        .collect())
}

/// All data parts, from enough parts with their indexes.
pub(super) fn decode(code: ErasureCode, parts: &[(usize, Bytes)]) -> Res<Vec<Bytes>> {
    let (data, length) = (
        code.data as usize,
        parts.first().map_or(0, |(_, part)| part.len()),
    );
    let mut restored = vec![Vec::new(); data];
    for start in (0..length).step_by(SHARD) {
        let shards = || {
            parts
                .iter()
                .map(|(index, part)| (*index, part.slice(start..length.min(start + SHARD))))
        };
        let originals = shards().filter(|(index, _)| *index < data);
        let parity = shards().filter_map(|(index, shard)| Some((index.checked_sub(data)?, shard)));
        let decoded = reed_solomon_simd::decode(data, code.parity as usize, originals, parity);
        for (index, shard) in decoded.map_err(failed)? {
            restored
                .get_mut(index)
                .into_iter()
                .for_each(|part| part.extend_from_slice(&shard));
        }
    }
    let given = |index| parts.iter().find(|(other, _)| *other == index);
    let part = |(index, restored): (usize, Vec<u8>)| {
        given(index).map_or_else(|| restored.into(), |(_, part)| part.clone())
    };
    Ok(restored.into_iter().enumerate().map(part).collect())
}

/// The chunks of one part that enough of these others have.
pub(super) fn rebuild_chunks(
    code: ErasureCode,
    parts: &[(usize, PartialChunks)],
    index: usize,
    length: u64,
) -> Res<PartialChunks> {
    let sources_of = |chunk| {
        let intact = parts
            .iter()
            .enumerate()
            .filter(|(_, (_, part))| part.has(chunk));
        Vec::from_iter(intact.map(|(place, _)| place).take(code.data as usize))
    };
    let sources = Vec::from_iter((0..length as usize / CHUNK).map(sources_of));
    let (mut data, mut crcs, mut intact) = (Vec::new(), Vec::new(), Vec::new());
    for run in sources.chunk_by(|one, other| one == other) {
        let bytes = data.len()..data.len() + run.len() * CHUNK;
        let given = run
            .first()
            .into_iter()
            .flatten()
            .filter_map(|place| parts.get(*place));
        let given =
            Vec::from_iter(given.map(|(other, part)| (*other, part.data.slice(bytes.clone()))));
        let is_enough = given.len() == code.data as usize;
        if is_enough {
            let rebuilt = rebuild(code, &given, index)?;
            crcs.extend(chunk_checksums(&rebuilt));
            data.extend_from_slice(&rebuilt);
        }
        data.resize(bytes.end, 0);
        crcs.resize(bytes.end / CHUNK, 0);
        intact.resize(bytes.end / CHUNK, is_enough);
    }
    let failures = parts.iter().flat_map(|(_, part)| part.failures.clone());
    Ok(PartialChunks {
        data: data.into(),
        failures: failures.collect(),
        crcs,
        intact,
    })
}

/// One part, from enough others.
fn rebuild(code: ErasureCode, parts: &[(usize, Bytes)], index: usize) -> Res<Bytes> {
    let mut all = decode(code, parts)?;
    if index >= all.len() {
        all.extend(encode(code, &all)?);
    }
    all.into_iter()
        .nth(index)
        .ok_or_else(|| fail(EIO, format!("code {code} has no part {index}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stripe(code: ErasureCode, length: usize) -> Vec<Bytes> {
        let byte = |part: u32, at: usize| {
            (part * 1_000_003 + at as u32)
                .wrapping_mul(2_654_435_761)
                .to_be_bytes()[0]
        };
        let mut parts = Vec::from_iter(
            (0..code.data).map(|part| Bytes::from_iter((0..length).map(|at| byte(part, at)))),
        );
        parts.extend(encode(code, &parts).unwrap());
        parts
    }

    #[test]
    fn parity_keeps_its_values() {
        let checksum =
            |(data, parity)| crc32c::crc32c(&stripe(ErasureCode { data, parity }, 4096).concat());
        assert_eq!(
            [(2, 1), (2, 8), (4, 2), (6, 3), (10, 4), (16, 8)].map(checksum),
            [
                557_340_389,
                3_525_075_983,
                3_647_918_456,
                2_190_462_075,
                2_207_363_604,
                874_226_244
            ]
        );
    }

    #[test]
    fn every_part_is_rebuilt_from_any_sufficient_set_and_no_smaller_one() {
        for (data, parity, length) in [(2, 1, SHARD + 64), (2, 3, 64), (4, 2, 128), (6, 3, 64)] {
            let code = ErasureCode { data, parity };
            let parts = stripe(code, length);
            for kept in 1..1_u32 << code.parts() {
                let given = Vec::from_iter(
                    parts
                        .iter()
                        .cloned()
                        .enumerate()
                        .filter(|(index, _)| kept >> index & 1 == 1),
                );
                for index in (0..code.parts())
                    .filter(|index| kept >> index & 1 == 0 && kept.count_ones() <= data)
                {
                    let expected = (kept.count_ones() == data).then(|| &parts[index]);
                    assert_eq!(
                        rebuild(code, &given, index).ok().as_ref(),
                        expected,
                        "{code} from {kept:b}"
                    );
                }
            }
        }
    }
}
