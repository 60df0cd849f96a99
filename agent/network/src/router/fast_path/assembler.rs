//! A minimal BPF assembler, so that building Roster needs no BPF compiler. Pure.
//!
//! The opcodes and constants are from RFC 9669 and linux/bpf.h.

use std::os::fd::{AsRawFd, BorrowedFd};

use roster_runtime::sys::Instruction;

/// A BPF register. Calls clobber registers 0 to 5 and preserve the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct Register(pub(super) u8);

/// Holds the return value of a call, and that of the program.
pub(super) const RESULT: Register = Register(0);
/// The frame pointer. The stack is below it.
pub(super) const FRAME: Register = Register(10);

/// A memory address: a base register and an offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(pub(super) Register, pub(super) i16);

impl Place {
    pub(super) const fn plus(self, bytes: i16) -> Self {
        Self(self.0, self.1 + bytes)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Width {
    U8 = 0x10,
    U16 = 0x08,
    U32 = 0x00,
    U64 = 0x18,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    /// An immediate, sign-extended to 64 bits.
    Number(i32),
    Wide(u64),
    In(Register),
    At(Width, Place),
    AddressOf(Place),
    Map(BorrowedFd<'a>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Add = 0x00,
    And = 0x50,
    ShiftRight = 0x70,
    Xor = 0xa0,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Test {
    Equal = 0x10,
    Above = 0x20,
    SharesBits = 0x40,
    Differs = 0x50,
    AtMost = 0xb0,
}

/// See bpf-helpers(7).
#[derive(Clone, Copy, Debug)]
pub(super) enum Helper {
    MapLookup = 1,
    MapUpdate = 2,
    MapDelete = 3,
    StoreBytes = 9,
    ReplaceInIpChecksum = 10,
    ReplaceInTcpChecksum = 11,
    Redirect = 23,
    LoadBytes = 26,
    AdjustRoom = 50,
    ChecksumLevel = 135,
    RedirectToPeer = 155,
    CoarseNanoseconds = 160,
}

/// A forward label: the jumps to a position that has not been emitted yet.
#[derive(Debug, Default)]
pub(super) struct Label(Vec<usize>);

const LOAD: u8 = 0x61;
const STORE: u8 = 0x63;
const LOAD_WIDE: u8 = 0x18;
const COMPUTE: u8 = 0x07;
const MOVE: u8 = 0xb7;
const TO_BIG_ENDIAN: u8 = 0xdc;
const JUMP: u8 = 0x05;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
const BY_REGISTER: u8 = 0x08;
/// As the source register, marks the immediate as a map's file descriptor.
const IS_MAP: Register = Register(1);
const UNUSED: Register = Register(0);
/// Scratch registers for operands that are not in a register.
const LEFT: Register = Register(4);
const RIGHT: Register = Register(5);

#[derive(Debug, Default)]
pub(super) struct Assembler(Vec<Instruction>);

impl Assembler {
    pub(super) fn set(&mut self, target: Register, value: Value<'_>) {
        match value {
            Value::Number(number) => self.emit(MOVE, target, UNUSED, 0, number),
            Value::Wide(number) => {
                self.emit(LOAD_WIDE, target, UNUSED, 0, number as i32);
                self.emit(0, UNUSED, UNUSED, 0, (number >> 32) as i32);
            }
            Value::In(source) => self.emit(MOVE | BY_REGISTER, target, source, 0, 0),
            Value::At(width, Place(base, offset)) => self.emit(LOAD | width as u8, target, base, offset, 0),
            Value::AddressOf(Place(base, offset)) => {
                self.set(target, Value::In(base));
                self.compute(target, Operation::Add, Value::Number(offset.into()));
            }
            Value::Map(map) => {
                self.emit(LOAD_WIDE, target, IS_MAP, 0, map.as_raw_fd());
                self.emit(0, UNUSED, UNUSED, 0, 0);
            }
        }
    }

    pub(super) fn store(&mut self, width: Width, Place(base, offset): Place, value: Value<'_>) {
        let source = self.in_register(value, RIGHT);
        self.emit(STORE | width as u8, base, source, offset, 0);
    }

    /// Copies in the widest units for which both addresses are aligned, because the verifier rejects unaligned access.
    pub(super) fn copy(&mut self, to: Place, from: Place, bytes: i16) {
        let (width, step) = if (to.1 | from.1 | bytes) % 4 == 0 { (Width::U32, 4) } else { (Width::U16, 2) };
        for offset in (0..bytes).step_by(step) {
            self.store(width, to.plus(offset), Value::At(width, from.plus(offset)));
        }
    }

    pub(super) fn compute(&mut self, target: Register, operation: Operation, value: Value<'_>) {
        self.with_operand(COMPUTE | operation as u8, target, value);
    }

    /// Converts the register's lower 16 bits to network byte order and clears the rest.
    pub(super) fn put_in_network_order(&mut self, target: Register) {
        self.emit(TO_BIG_ENDIAN, target, UNUSED, 0, 16);
    }

    /// No argument may be read from the registers 1 to 5.
    pub(super) fn call(&mut self, helper: Helper, arguments: &[Value<'_>]) {
        for (number, argument) in (1..).zip(arguments) {
            self.set(Register(number), *argument);
        }
        self.emit(CALL, UNUSED, UNUSED, 0, helper as i32);
    }

    pub(super) fn jump_if(&mut self, left: Value<'_>, test: Test, right: Value<'_>, to: &mut Label) {
        let left = self.in_register(left, LEFT);
        self.with_operand(JUMP | test as u8, left, right);
        to.0.push(self.0.len() - 1);
    }

    /// Binds the label to the current position.
    pub(super) fn place(&mut self, label: Label) {
        for jump in label.0 {
            self.0[jump].offset = i16::try_from(self.0.len() - jump - 1).expect("these programs are short");
        }
    }

    pub(super) fn exit(&mut self) {
        self.emit(EXIT, UNUSED, UNUSED, 0, 0);
    }

    pub(super) fn exit_with(&mut self, result: i32) {
        self.set(RESULT, Value::Number(result));
        self.exit();
    }

    pub(super) fn end_with(mut self, result: i32) -> Vec<Instruction> {
        self.exit_with(result);
        self.0
    }

    fn with_operand(&mut self, operation: u8, target: Register, value: Value<'_>) {
        if let Value::Number(number) = value {
            return self.emit(operation, target, UNUSED, 0, number);
        }
        let source = self.in_register(value, RIGHT);
        self.emit(operation | BY_REGISTER, target, source, 0, 0);
    }

    fn in_register(&mut self, value: Value<'_>, spare: Register) -> Register {
        if let Value::In(register) = value {
            return register;
        }
        self.set(spare, value);
        spare
    }

    fn emit(&mut self, operation: u8, target: Register, source: Register, offset: i16, immediate: i32) {
        self.0.push(Instruction { operation, registers: target.0 | source.0 << 4, offset, immediate });
    }
}
