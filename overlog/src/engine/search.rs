//! Binary searches over positions.

/// First index in `from..to` for which the predicate is false; the predicate is true, then false.
pub(crate) fn partition(from: usize, to: usize, less: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (from, to);
    while low < high {
        let middle = low.midpoint(high);
        if less(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// As [`partition`], but faster when the result is near `from`.
pub(crate) fn gallop(mut from: usize, to: usize, less: impl Fn(usize) -> bool) -> usize {
    let mut reach = 0;
    while from + reach < to && less(from + reach) {
        from += reach + 1;
        reach = 2 * reach + 1;
    }
    partition(from, to.min(from + reach), less)
}
