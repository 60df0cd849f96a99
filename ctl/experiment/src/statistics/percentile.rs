//! How many requests a percentile needs.

/// The sample size at which the slowest request exceeds the percentile with 95 % probability. Smaller samples give no
/// upper bound for it.
pub fn needed(percentile: f64) -> u64 {
    let below = percentile / 100.0;
    match below {
        ..=0.0 => 1,
        1.0.. => u64::MAX,
        // The probability that all samples are below the percentile must be at most 5 %.
        _ => (0.05_f64.ln() / below.ln()).ceil() as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_latencies_need_many_requests() {
        for (percentile, requests) in [(50.0, 5), (90.0, 29), (99.0, 299), (99.9, 2995), (0.0, 1), (100.0, u64::MAX)] {
            assert_eq!(needed(percentile), requests, "p{percentile}");
        }
    }
}
