//! Limits that both ends of a `Live` call observe. `live.proto` describes the protocol.

/// Flow control window: bytes of input that may be in flight without being acknowledged.
pub const INPUT_WINDOW: u64 = 512 * 1024;

/// Maximum bytes of a program's arguments and environment together. The kernel accepts more, but a controller message
/// cannot be much larger.
pub const MAX_WORDS: usize = 1 << 20;

/// Maximum bytes of one argument or variable, see execve(2).
pub const MAX_WORD: usize = 128 * 1024 - 1;

/// The highest signal number, see signal(7).
pub const LAST_SIGNAL: u32 = 64;

/// PATH_MAX without its NUL.
pub const MAX_PATH: usize = 4095;
