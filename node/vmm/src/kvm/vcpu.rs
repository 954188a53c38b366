//! The threads of a VM's virtual processors (vCPUs). They are resumed and halted all together.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use kvm_ioctls::{VcpuExit, VcpuFd};
use nix::libc::{EAGAIN, EINTR, ENOMEM, siginfo_t};
use vmm_sys_util::signal::{Killable, SIGRTMIN, register_signal_handler};

use crate::device::{Bus, Event, lock};
use crate::jail::{self, Role};
use crate::sys;

/// A signal that arrives just before a thread enters the guest is lost, so it is repeated after this time.
const SIGNAL_RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) struct Vcpus {
    /// The file descriptors of the vCPUs. A thread keeps its vCPU's descriptor locked while it runs the guest.
    fds: Vec<Mutex<VcpuFd>>,
    threads: OnceLock<Vec<JoinHandle<()>>>,
    should_halt: AtomicBool,
    /// Whether the guest has requested a reset or power-off that has not happened yet.
    pub(crate) has_requested_stop: AtomicBool,
    /// The number of threads that are running the guest.
    running_count: Mutex<usize>,
    state_changed: Condvar,
}

/// The signal only has to interrupt `KVM_RUN`.
extern "C" fn ignore_signal(_signal: c_int, _info: *mut siginfo_t, _context: *mut c_void) {}

impl Vcpus {
    pub(super) fn new(fds: Vec<VcpuFd>) -> Self {
        let fds = fds.into_iter().map(Mutex::new).collect();
        Vcpus {
            fds,
            threads: OnceLock::new(),
            should_halt: true.into(),
            has_requested_stop: false.into(),
            running_count: Mutex::new(0),
            state_changed: Condvar::new(),
        }
    }

    /// Locks each vCPU in turn. They must be halted.
    pub(super) fn lock_each(&self) -> impl Iterator<Item = MutexGuard<'_, VcpuFd>> {
        self.fds.iter().map(lock)
    }

    pub(crate) fn spawn_threads(self: &Arc<Self>, bus: &Arc<Bus>, events: &Sender<Event>) -> Result<()> {
        register_signal_handler(SIGRTMIN(), ignore_signal)?;
        let spawn = |id| {
            let vcpus = Arc::clone(self);
            let bus = Arc::clone(bus);
            let events = events.clone();
            // Use QEMU's thread names, by which the agent finds the vCPU threads.
            // `jail::spawn` restricts the thread to the system calls of its role.
            jail::spawn(format!("CPU {id}/KVM"), Role::Processor, move || vcpus.run_thread(id, &bus, &events))
        };
        let threads = (0..self.fds.len()).map(spawn).collect::<Result<_>>()?;
        self.threads.get_or_init(|| threads);
        Ok(())
    }

    pub(crate) fn resume(&self) {
        let _guard = lock(&self.running_count);
        self.should_halt.store(false, SeqCst);
        self.state_changed.notify_all();
    }

    /// Returns once no processor runs.
    pub(crate) fn halt(&self) {
        let mut running_count = lock(&self.running_count);
        self.should_halt.store(true, SeqCst);
        while *running_count > 0 {
            for thread in self.threads.get().into_iter().flatten() {
                let _ = thread.kill(SIGRTMIN());
            }
            running_count = self
                .state_changed
                .wait_timeout(running_count, SIGNAL_RETRY_INTERVAL)
                .expect("a panic terminates the process")
                .0;
        }
    }

    /// Tells the guest that it was paused, so that it does not report a soft lockup.
    pub(crate) fn notify_pause(&self) {
        // The call fails until the guest uses KVM's clock, and is not needed then.
        for vcpu in self.lock_each() {
            let _ = vcpu.kvmclock_ctrl();
        }
    }

    fn run_thread(&self, id: usize, bus: &Bus, events: &Sender<Event>) {
        loop {
            *self
                .state_changed
                .wait_while(lock(&self.running_count), |_| self.should_halt.load(SeqCst))
                .expect("a panic terminates the process") += 1;
            self.run_until_halted(&mut lock(&self.fds[id]), bus, events);
            *lock(&self.running_count) -= 1;
            self.state_changed.notify_all();
        }
    }

    fn run_until_halted(&self, vcpu: &mut VcpuFd, bus: &Bus, events: &Sender<Event>) {
        loop {
            // Enter KVM once more even when halting, because KVM completes a pending device access only then.
            let is_halting = self.should_halt.load(SeqCst);
            vcpu.set_kvm_immediate_exit(is_halting.into());
            let mut event = None;
            match vcpu.run() {
                Ok(VcpuExit::IoIn(port, data)) => bus.read_port(port, data),
                Ok(VcpuExit::IoOut(port, data)) => event = bus.write_port(port, data),
                Ok(VcpuExit::MmioRead(address, data)) => bus.read(address, data),
                Ok(VcpuExit::MmioWrite(address, data)) => bus.write(address, data),
                // A triple fault.
                Ok(VcpuExit::Shutdown) => event = Some(Event::Reset),
                Ok(exit) => sys::exit_with_error(format_args!("the guest did something that KVM cannot run: {exit:?}")),
                Err(error) if error.errno() == EINTR && is_halting => return,
                // Some kernels return `ENOMEM` if a signal interrupts the very first run.
                Err(error) if error.errno() == ENOMEM && self.should_halt.load(SeqCst) => return,
                Err(error) if [EINTR, EAGAIN].contains(&error.errno()) => {}
                Err(error) => sys::exit_with_error(format_args!("KVM cannot run the guest: {error}")),
            }
            match event {
                Some(Event::Panic) => drop(events.send(Event::Panic)),
                // Only the first processor's request is honoured: the others would reset the VM again.
                Some(event) if !self.has_requested_stop.swap(true, SeqCst) => {
                    self.should_halt.store(true, SeqCst);
                    let _ = events.send(event);
                }
                Some(_) | None => {}
            }
        }
    }
}
