//! Run-length encoding of the per-partition values in a command. Pure.

use gcache_types::ids::Partition;

/// Merges consecutive partitions with equal values into `(first, count, value)` runs. The input must be in ascending
/// order.
pub(in crate::topology) fn runs<T: PartialEq>(
    contents: impl IntoIterator<Item = (Partition, T)>,
) -> Vec<(Partition, u16, T)> {
    let mut runs: Vec<(Partition, u16, T)> = Vec::new();
    for (partition, content) in contents {
        match runs.last_mut() {
            Some((first, count, previous))
                if first.0 + *count == partition.0 && *previous == content =>
            {
                *count += 1;
            }
            _ => runs.push((partition, 1, content)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_at_a_gap_and_where_the_content_changes() {
        let contents = [(3, 'a'), (4, 'a'), (5, 'b'), (7, 'b'), (8, 'b'), (9, 'a')];
        let actual = runs(contents.map(|(partition, content)| (Partition(partition), content)));
        let actual = actual
            .into_iter()
            .map(|(first, count, content)| (first.0, count, content));
        let expected = [(3, 2, 'a'), (5, 1, 'b'), (7, 2, 'b'), (9, 1, 'a')];
        assert!(actual.eq(expected));
        assert!(runs::<()>([]).is_empty());
    }
}
