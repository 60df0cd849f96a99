//! The exact null distribution of the Mann-Whitney U statistic.

/// The probability of each value of U: the number of pairs, from none to all, in which the first group's value is
/// larger.
pub(super) fn distribution(first: usize, second: usize) -> Vec<f64> {
    let pairs = first * second;
    // The arrangements are the coefficients of a Gaussian binomial: factors (1 - q^(second+i)) / (1 - q^i).
    let mut ways = vec![0.0; pairs + 1];
    ways[0] = 1.0;
    for i in 1..=first {
        for at in (second + i..=pairs).rev() {
            ways[at] -= ways[at - second - i];
        }
        for at in i..=pairs {
            ways[at] += ways[at - i];
        }
    }
    let all: f64 = ways.iter().sum();
    ways.iter().map(|ways| ways / all).collect()
}

/// The two-sided critical value: the largest U whose cumulative probability is at most half of `error`. `None` if there
/// is none.
pub(super) fn tail(first: usize, second: usize, error: f64) -> Option<usize> {
    let mut sum = 0.0;
    let rare = distribution(first, second).into_iter().take_while(|chance| {
        sum += chance;
        sum <= error / 2.0
    });
    rare.count().checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_values_are_those_of_the_tables() {
        for (first, second, error, wanted) in [
            (3, 3, 0.05, None),
            (4, 4, 0.05, Some(0)),
            (5, 5, 0.05, Some(2)),
            (6, 6, 0.05, Some(5)),
            (5, 8, 0.05, Some(6)),
            (20, 20, 0.05, Some(127)),
            (5, 5, 0.01, Some(0)),
            (10, 10, 0.01, Some(16)),
        ] {
            assert_eq!(tail(first, second, error), wanted, "{first} and {second}");
        }
    }
}
