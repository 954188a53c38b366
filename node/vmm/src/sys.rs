//! Calls into the kernel and the C library that have no safe wrapper.

use std::ffi::{c_int, c_void};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use kvm_bindings::{KVM_MEM_LOG_DIRTY_PAGES, kvm_userspace_memory_region, kvm_xsave};
use kvm_ioctls::{VcpuFd, VmFd};
use nix::libc;
use vm_memory::bitmap::AtomicBitmap;
use vm_memory::{GuestAddress, GuestMemoryBackend, GuestMemoryMmap, GuestMemoryRegion};

type Memory = GuestMemoryMmap<AtomicBitmap>;

fn check_errno(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Ends the process, and with it the guest.
pub(crate) fn exit_with_error(reason: impl Display) -> ! {
    let _ = io::stderr().write_all(format!("{reason}\n").as_bytes());
    // `exit` is avoided because its handlers would run on the calling thread, whose seccomp filter may forbid their
    // system calls.
    // SAFETY: `_exit` only ends the process.
    unsafe { libc::_exit(1) }
}

/// Takes ownership of descriptor 3, the listening socket that the parent process has passed. Call this once, before any
/// file is opened.
pub(crate) fn inherited_listener() -> io::Result<UnixListener> {
    // SAFETY: `F_GETFD` only tests whether the descriptor is open.
    check_errno(unsafe { libc::fcntl(3, libc::F_GETFD) })?;
    // SAFETY: the descriptor is open. This process has opened nothing yet, so the descriptor was inherited and no other
    // value owns it.
    let listener = unsafe { UnixListener::from_raw_fd(3) };
    listener.local_addr().map(|_| listener)
}

/// Limits glibc to one heap, and makes it return large blocks to the kernel at once. To create more heaps, glibc would
/// open files, which seccomp forbids.
pub(crate) fn tune_allocator() {
    #[cfg(target_env = "gnu")]
    for (setting, value) in [(libc::M_ARENA_MAX, 1), (libc::M_MMAP_THRESHOLD, 128 << 10)] {
        // SAFETY: both settings take any number.
        unsafe { libc::mallopt(setting, value) };
    }
}

/// Handles `SIGSYS`: names the system call that seccomp has refused, and ends the process.
pub(crate) extern "C" fn handle_refused_syscall(_signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a whole siginfo_t, in which `si_syscall` follows three ints, padding and a pointer.
    // These fields take the space of six ints.
    let number = unsafe { info.cast::<c_int>().add(6).read() };
    // A signal handler must not allocate memory, so the message is formatted on the stack.
    let mut line = io::Cursor::new([0; 80]);
    let _ = writeln!(line, "the monitor made system call {number}, which its thread may not make");
    // SAFETY: the cursor's array contains at least `line.position()` bytes.
    unsafe { libc::write(libc::STDERR_FILENO, line.get_ref().as_ptr().cast(), line.position() as usize) };
    // SAFETY: `_exit` only ends the process.
    unsafe { libc::_exit(1) }
}

/// Empties the capability bounding set, so that executing a program cannot give this process a capability again.
pub(crate) fn drop_bounding_set() -> io::Result<()> {
    for capability in 0..64 {
        // SAFETY: `PR_CAPBSET_DROP` takes only integers, and no pointers.
        match check_errno(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability as libc::c_ulong, 0, 0, 0) }) {
            // The kernel has no further capabilities.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => break,
            result => result?,
        };
    }
    Ok(())
}

/// Creates a tap whose frames begin with a virtio header of this size. The tap disappears when the file is closed.
pub(crate) fn open_tap(name: &str, header_bytes: c_int) -> io::Result<File> {
    if name.is_empty() || name.len() >= libc::IFNAMSIZ {
        return Err(io::Error::other("not a valid interface name"));
    }
    let tap = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel reads and writes an ifreq, which has the size of the array.
    check_errno(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    // SAFETY: the kernel reads an int.
    check_errno(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETVNETHDRSZ, &raw const header_bytes) })?;
    Ok(tap)
}

/// Sets the features that a tap's reader accepts (`TUN_F_*`).
pub(crate) fn set_offloads(tap: &File, offloads: u32) -> io::Result<()> {
    // SAFETY: `TUNSETOFFLOAD` takes an integer, and no pointer.
    check_errno(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(offloads)) }).map(drop)
}

/// Discards a range of a block device.
pub(crate) fn discard_blocks(device: BorrowedFd<'_>, offset: u64, length: u64) -> nix::Result<()> {
    let range = [offset, length];
    // SAFETY: the request code is BLKDISCARD, for which the kernel reads two 64-bit numbers.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), nix::request_code_none!(0x12, 119), range.as_ptr()) };
    nix::errno::Errno::result(result).map(drop)
}

/// Waits for events (`POLL*`) of descriptors, and returns whether there are any. A hang-up or error always counts.
pub(crate) fn poll(descriptors: &[(RawFd, i16)], timeout: Option<Duration>) -> bool {
    let mut poll_fds: Vec<libc::pollfd> =
        descriptors.iter().map(|&(fd, events)| libc::pollfd { fd, events, revents: 0 }).collect();
    let millis = timeout.map_or(-1, |limit| c_int::try_from(limit.as_micros().div_ceil(1000)).unwrap_or(c_int::MAX));
    // SAFETY: the kernel reads and writes `poll_fds.len()` entries.
    unsafe { libc::poll(poll_fds.as_mut_ptr(), poll_fds.len() as libc::nfds_t, millis) > 0 }
}

/// Fills the start of a buffer with random bytes. Returns the number of bytes filled, which is 0 after an error.
pub(crate) fn fill_random(buffer: &mut [u8]) -> usize {
    // SAFETY: the kernel writes at most `buffer.len()` bytes.
    usize::try_from(unsafe { libc::getrandom(buffer.as_mut_ptr().cast(), buffer.len(), 0) }).unwrap_or(0)
}

/// Registers the guest's memory with KVM, in one slot for each region. Call it again to change whether KVM logs the
/// pages that the guest writes.
pub(crate) fn register_guest_memory(vm: &VmFd, memory: &'static Memory, logs_dirty_pages: bool) -> io::Result<()> {
    for (slot, region) in (0..).zip(memory.iter()) {
        let region = kvm_userspace_memory_region {
            slot,
            flags: if logs_dirty_pages { KVM_MEM_LOG_DIRTY_PAGES } else { 0 },
            guest_phys_addr: region.start_addr().0,
            memory_size: region.len(),
            userspace_addr: region.as_ptr() as u64,
        };
        // SAFETY: the region is mapped for as long as the process lives, and is only ever accessed as volatile memory.
        unsafe { vm.set_user_memory_region(region) }?;
    }
    Ok(())
}

/// Returns the host address of a range of the guest's memory, which must lie in one region.
fn host_address(memory: &Memory, address: u64, length: usize) -> io::Result<*mut c_void> {
    let slice = memory.get_slice(GuestAddress(address), length).map_err(io::Error::other)?;
    Ok(slice.ptr_guard_mut().as_ptr().cast())
}

/// Replaces whole pages of the guest's memory by a private mapping of a file. Each page is read on first access.
pub(crate) fn map_file(
    memory: &Memory,
    address: u64,
    length: usize,
    file: BorrowedFd<'_>,
    offset: u64,
) -> io::Result<()> {
    let host_pointer = host_address(memory, address, length)?;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_FIXED | libc::MAP_NORESERVE;
    // SAFETY: the range is guest memory, to which no Rust reference exists, and it stays readable and writable.
    let mapping =
        unsafe { libc::mmap(host_pointer, length, protection, flags, file.as_raw_fd(), offset.cast_signed()) };
    if mapping == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Gives whole pages of the guest's memory back to the host. They lose their content.
pub(crate) fn discard_guest_pages(memory: &Memory, address: u64, length: usize) -> io::Result<()> {
    let host_pointer = host_address(memory, address, length)?;
    // SAFETY: the range is guest memory, to which no Rust reference exists. The kernel rounds `length` up to whole
    // pages, which stays within the region because regions end on page boundaries.
    check_errno(unsafe { libc::madvise(host_pointer, length, libc::MADV_DONTNEED) }).map(drop)
}

pub(crate) fn set_xsave(vcpu: &VcpuFd, state: &kvm_xsave) -> io::Result<()> {
    // SAFETY: KVM reads beyond the end of `kvm_xsave` only in processes that have enabled larger XSAVE states with
    // arch_prctl(2), which this process does not do.
    Ok(unsafe { vcpu.set_xsave(state) }?)
}
