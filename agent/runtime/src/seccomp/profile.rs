//! The default seccomp profile, for containers whose configuration specifies none.
//!
//! An allowlist equivalent to Docker's default, except for `socketcall`. All other syscalls get EPERM, or ENOSYS if
//! they are newer than this list (see `compile.rs`). A syscall that needs a capability is allowed for containers that
//! have it: the kernel checks the capability itself, and the filter keeps that kernel code unreachable for all others.
//!
//! Always denied:
//! - `add_key`, `keyctl`, `request_key`: keyrings are per user, not per container;
//! - `io_uring_*`: accesses files and sockets past any filter, and has a history of vulnerabilities;
//! - `userfaultfd`: pauses the kernel in the middle of a copy, which makes kernel races easy to exploit;
//! - `kexec_*`, `swapon`, `swapoff`, `nfsservctl`, `pivot_root`: host administration;
//! - `migrate_pages`, `move_pages`: affect the memory of other processes;
//! - `create_module`, `uselib`, `ustat`, `sysfs`, `_sysctl` and similar: obsolete and unused.

use std::collections::HashSet;

use nix::libc;
use oci_spec::runtime::{
    Capability, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompArgBuilder, LinuxSeccompOperator,
    LinuxSyscall,
};

use super::architectures;

/// Syscalls that are harmless, or that the kernel checks against the caller's privileges. Each list is space-separated.
const ALLOWED: &[&str] = &[
    FILES,
    DIRECTORIES,
    ATTRIBUTES,
    WAITING,
    ASYNCHRONOUS,
    MEMORY,
    PROCESSES,
    IDENTITY,
    SCHEDULING,
    LIMITS,
    SIGNALS,
    TIME,
    IPC,
    SOCKETS,
    CONFINEMENT,
    SYSTEM,
    TRACING,
    MACHINE,
    OF_32_BITS,
];

const FILES: &str = "\
    cachestat close close_range copy_file_range creat dup dup2 dup3 fadvise64 fallocate fcntl fdatasync flock fsync \
    ftruncate ioctl lseek memfd_create memfd_secret name_to_handle_at open openat openat2 pread64 preadv preadv2 \
    pwrite64 pwritev pwritev2 read readahead readv sendfile splice sync sync_file_range syncfs tee truncate umask \
    vmsplice write writev";
const DIRECTORIES: &str = "\
    chdir fchdir getcwd getdents getdents64 link linkat mkdir mkdirat mknod mknodat readlink readlinkat rename \
    renameat renameat2 rmdir symlink symlinkat unlink unlinkat";
const ATTRIBUTES: &str = "\
    access chmod chown faccessat faccessat2 fchmod fchmodat fchmodat2 fchown fchownat fgetxattr flistxattr \
    fremovexattr fsetxattr fstat fstatfs futimesat getxattr getxattrat lchown lgetxattr listmount listxattr \
    listxattrat llistxattr lremovexattr lsetxattr lstat newfstatat removexattr removexattrat setxattr setxattrat \
    stat statfs statmount statx utime utimensat utimes";
const WAITING: &str = "\
    epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd \
    eventfd2 fanotify_mark inotify_add_watch inotify_init inotify_init1 inotify_rm_watch poll ppoll pselect6 select";
/// Legacy AIO, which uses the caller's own file descriptors like read and write.
const ASYNCHRONOUS: &str = "io_cancel io_destroy io_getevents io_pgetevents io_setup io_submit";
const MEMORY: &str = "\
    brk madvise map_shadow_stack membarrier mincore mlock mlock2 mlockall mmap mprotect mremap mseal msync munlock \
    munlockall munmap pkey_alloc pkey_free pkey_mprotect process_mrelease remap_file_pages";
const PROCESSES: &str = "\
    execve execveat exit exit_group fork get_robust_list get_thread_area getpgid getpgrp getpid getppid getsid \
    gettid pidfd_open restart_syscall rseq set_robust_list set_thread_area set_tid_address setpgid setsid vfork \
    wait4 waitid";
const IDENTITY: &str = "\
    capget capset getegid geteuid getgid getgroups getresgid getresuid getuid setfsgid setfsuid setgid setgroups \
    setregid setresgid setresuid setreuid setuid";
const SCHEDULING: &str = "\
    getcpu getpriority ioprio_get ioprio_set sched_get_priority_max sched_get_priority_min sched_getaffinity \
    sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval sched_setaffinity sched_setattr \
    sched_setparam sched_setscheduler sched_yield setpriority";
const LIMITS: &str = "getrlimit getrusage prlimit64 setrlimit";
const SIGNALS: &str = "\
    kill pause pidfd_send_signal rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn \
    rt_sigsuspend rt_sigtimedwait rt_tgsigqueueinfo sigaltstack signalfd signalfd4 tgkill tkill";
/// adjtimex and clock_adjtime are also used for reading; writing needs CAP_SYS_TIME.
const TIME: &str = "\
    adjtimex alarm clock_adjtime clock_getres clock_gettime clock_nanosleep getitimer gettimeofday nanosleep \
    setitimer time timer_create timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create \
    timerfd_gettime timerfd_settime times";
const IPC: &str = "\
    futex futex_requeue futex_wait futex_waitv futex_wake mq_getsetattr mq_notify mq_open mq_timedreceive \
    mq_timedsend mq_unlink msgctl msgget msgrcv msgsnd pipe pipe2 semctl semget semop semtimedop shmat shmctl shmdt \
    shmget";
/// Without `socket` itself: see [`families`].
const SOCKETS: &str = "\
    accept accept4 bind connect getpeername getsockname getsockopt listen recvfrom recvmmsg recvmsg sendmmsg sendmsg \
    sendto setsockopt shutdown socketpair";
/// Syscalls with which a process restricts itself.
const CONFINEMENT: &str = "landlock_add_rule landlock_create_ruleset landlock_restrict_self prctl seccomp";
const SYSTEM: &str = "getrandom sysinfo uname";
/// Before Linux 4.8 a tracer could change a syscall after the filter had checked it; we need a newer kernel anyway.
const TRACING: &str = "process_vm_readv process_vm_writev ptrace";
/// Syscalls specific to x86 and 32-bit ARM.
const MACHINE: &str = "\
    arch_prctl modify_ldt uretprobe arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls \
    sync_file_range2";
/// Syscalls that 32-bit programs use instead of, or in addition to, those in the other lists.
const OF_32_BITS: &str = "\
    _llseek _newselect chown32 clock_adjtime64 clock_getres_time64 clock_gettime64 clock_nanosleep_time64 \
    fadvise64_64 fchown32 fcntl64 fstat64 fstatat64 fstatfs64 ftruncate64 futex_time64 getegid32 geteuid32 getgid32 \
    getgroups32 getresgid32 getresuid32 getuid32 io_pgetevents_time64 ipc lchown32 lstat64 mmap2 \
    mq_timedreceive_time64 mq_timedsend_time64 ppoll_time64 pselect6_time64 recv recvmmsg_time64 \
    rt_sigtimedwait_time64 sched_rr_get_interval_time64 semtimedop_time64 send sendfile64 setfsgid32 setfsuid32 \
    setgid32 setgroups32 setregid32 setresgid32 setresuid32 setreuid32 setuid32 sigprocmask sigreturn stat64 statfs64 \
    timer_gettime64 timer_settime64 timerfd_gettime64 timerfd_settime64 truncate64 ugetrlimit utimensat_time64 waitpid";

/// Additional syscalls allowed for a container with the capability.
const BY_CAPABILITY: &[(Capability, &str)] = &[
    (Capability::Bpf, "bpf"),
    (Capability::DacReadSearch, "open_by_handle_at"),
    (Capability::Perfmon, "perf_event_open"),
    (Capability::SysAdmin, ADMINISTRATION),
    (Capability::SysBoot, "reboot"),
    (Capability::SysChroot, "chroot"),
    (Capability::SysModule, "delete_module finit_module init_module"),
    (Capability::SysNice, "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    (Capability::SysPacct, "acct"),
    (Capability::SysPtrace, "kcmp pidfd_getfd process_madvise"),
    (Capability::SysRawio, "ioperm iopl"),
    (Capability::SysTime, "clock_settime clock_settime64 settimeofday stime"),
    (Capability::SysTtyConfig, "vhangup"),
    (Capability::Syslog, "syslog"),
];

/// Mounts, namespaces and other syscalls that need CAP_SYS_ADMIN. Any process gets that capability in a new user
/// namespace, which exposes much kernel code, so creating namespaces is denied without it.
const ADMINISTRATION: &str = "\
    bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie lsm_get_self_attr lsm_list_modules \
    lsm_set_self_attr mount mount_setattr move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname \
    sethostname setns syslog umount umount2 unshare";

/// CLONE_NEWTIME is not included: in clone(2) its bit is part of the exit signal.
const NAMESPACES: libc::c_int = libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWUTS;

/// AF_MCTP, the last address family in the kernel's include/linux/socket.h.
const LAST_FAMILY: libc::c_int = 45;

/// The allowed personality bits: 32-bit Linux, and UNAME26, a fake version number for old programs. Others weaken the
/// memory layout protections: personality(2).
const PERSONALITY: u64 = 0x8 | 0x2_0000;
const WHICH_PERSONALITY: u64 = 0xffff_ffff;

/// The profile for a container with this bounding set.
pub fn default_profile(capabilities: &HashSet<Capability>) -> LinuxSeccomp {
    let granted = BY_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(capability));
    let lists = ALLOWED.iter().chain(granted.map(|(_, names)| names));
    let names = lists.flat_map(|names| names.split_ascii_whitespace()).map(str::to_owned).collect();
    let mut calls = vec![allow(names, None)];
    calls.push(allow_if("personality", arg(0, LinuxSeccompOperator::ScmpCmpMaskedEq, !PERSONALITY)));
    calls.push(allow_if("personality", equal(WHICH_PERSONALITY)));
    calls.extend(families());
    calls.push(unknown("socketcall"));
    if !capabilities.contains(&Capability::SysAdmin) {
        calls.extend(threads_only());
    }
    let mut profile = LinuxSeccomp::default();
    profile
        .set_default_action(LinuxSeccompAction::ScmpActErrno)
        .set_default_errno_ret(Some(libc::EPERM as u32))
        .set_architectures(Some(architectures()))
        .set_syscalls(Some(calls));
    profile
}

/// Allows sockets of all families except two: AF_ALG, the kernel's crypto API, which libraries can replace and whose
/// bugs have allowed privilege escalation; and AF_VSOCK, which reaches the hypervisor regardless of network namespace.
///
/// The family is an int for the kernel but 64 bits for the filter. Higher families are listed individually, because
/// "greater than" would let AF_VSOCK pass with a high bit set.
///
/// 32-bit x86 also has `socketcall`, which passes the family in memory, where a filter cannot read it. Any program can
/// call it, so it is always denied.
fn families() -> impl Iterator<Item = LinuxSyscall> {
    let below = arg(0, LinuxSeccompOperator::ScmpCmpLt, libc::AF_ALG as u64);
    let others = [libc::AF_NFC].into_iter().chain(libc::AF_VSOCK + 1..=LAST_FAMILY);
    let conditions = std::iter::once(below).chain(others.map(|family| equal(family as u64)));
    conditions.map(|condition| allow_if("socket", condition))
}

/// clone3 passes its flags in memory, where a filter cannot read them. On ENOSYS, C libraries fall back to clone.
fn threads_only() -> [LinuxSyscall; 2] {
    let no_namespace = arg(0, LinuxSeccompOperator::ScmpCmpMaskedEq, NAMESPACES as u64);
    [allow_if("clone", no_namespace), unknown("clone3")]
}

/// Returns ENOSYS, like a kernel without that syscall, so that C libraries use a fallback.
fn unknown(name: &str) -> LinuxSyscall {
    let mut call = LinuxSyscall::default();
    call.set_names(vec![name.to_owned()])
        .set_action(LinuxSeccompAction::ScmpActErrno)
        .set_errno_ret(Some(libc::ENOSYS as u32));
    call
}

fn allow_if(name: &str, condition: LinuxSeccompArg) -> LinuxSyscall {
    allow(vec![name.to_owned()], Some(vec![condition]))
}

fn allow(names: Vec<String>, args: Option<Vec<LinuxSeccompArg>>) -> LinuxSyscall {
    let mut call = LinuxSyscall::default();
    call.set_names(names).set_action(LinuxSeccompAction::ScmpActAllow).set_args(args);
    call
}

fn equal(value: u64) -> LinuxSeccompArg {
    arg(0, LinuxSeccompOperator::ScmpCmpEq, value)
}

fn arg(index: usize, op: LinuxSeccompOperator, value: u64) -> LinuxSeccompArg {
    LinuxSeccompArgBuilder::default().index(index).op(op).value(value).build().expect("every field is given")
}
