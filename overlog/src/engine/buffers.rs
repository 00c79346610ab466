//! Reuse of buffers. The allocator hands out blocks in rotation, so a new buffer is seldom in the processor's cache.

/// A larger buffer is freed.
const MAX_REUSED_BYTES: usize = 256 << 10;

/// An empty vector with the same allocation. Its items may have another lifetime.
pub(crate) fn recycle<T, U>(mut old: Vec<T>) -> Vec<U> {
    if old.capacity() * size_of::<T>() > MAX_REUSED_BYTES {
        return Vec::new();
    }
    old.clear();
    old.into_iter().map_while(|_| None).collect()
}
