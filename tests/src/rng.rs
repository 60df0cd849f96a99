//! A small random number generator (xorshift, Marsaglia 2003). Fault sequences must be reproducible; quality does not
//! matter.

#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Seeds from `ROSTER_CHAOS_SEED`, or else `default`. The seed is printed, so that a failure can be reproduced.
    pub fn seeded(default: u64) -> Self {
        let seed = std::env::var("ROSTER_CHAOS_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(default);
        eprintln!("seed {seed} (ROSTER_CHAOS_SEED repeats a run)");
        Self(seed.max(1))
    }

    /// Forks an independent generator, whose output does not depend on the order in which the two are used.
    pub fn another(&mut self) -> Self {
        const APART: u64 = 0x9e37_79b9_7f4a_7c15;
        self.roll(1);
        Self((self.0 ^ APART).max(1))
    }

    pub fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % sides as u64).expect("less than sides")
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.roll(from.len())]
    }
}
