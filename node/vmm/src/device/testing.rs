//! A simulated guest driver for tests and for the fuzzer. It sets a virtio device up through its registers, and needs
//! no KVM.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::sync::{Arc, Mutex};

use anyhow::Result;
use tempfile::TempDir;
use virtio_queue::desc::split::Descriptor;
use virtio_queue::mock::{AvailRing, DescriptorTable};
use vm_memory::{Bytes, GuestAddress};

use super::balloon::Balloon;
use super::block::{Block, Disk};
use super::console::Console;
use super::net::{Net, Tap};
use super::pci::PciFunction;
use super::rng::Rng;
use super::share::Share;
use super::virtio::{Device, Interrupts, Wait, little_endian_number, lock};
use super::vsock::Vsock;
use crate::layout::Slot;
use crate::memory::{self, Memory};
use crate::protocol;

/// Descriptor flags.
pub(super) const NEXT: u16 = 1;
pub(super) const WRITE: u16 = 2;
pub(super) const QUEUE_SIZE: u16 = 16;
/// The size of the guest's memory in bytes.
pub(super) const MEMORY_BYTES: u64 = 2 << 20;
/// The guest address of the first buffer, after the queues.
pub(super) const FIRST_BUFFER_ADDRESS: u64 = 0x1_0000;
/// The size of a disk in bytes.
pub(super) const DISK_BYTES: u64 = 1 << 20;

thread_local! {
    static THREAD_MEMORY: &'static Memory = memory::reserve(MEMORY_BYTES).expect("it is small");
}

/// Records the line or MSI data of each interrupt that was sent.
#[derive(Default)]
pub(super) struct SentInterrupts(pub(super) Mutex<Vec<u32>>);

impl Interrupts for SentInterrupts {
    fn pulse_line(&self, line: u32) {
        lock(&self.0).push(line);
    }

    fn send_msi(&self, _address: u64, data: u32) {
        lock(&self.0).push(data);
    }
}

/// The host resources behind the simulated devices: a disk file, a substitute for a tap, and the listener of vsock.
pub(super) struct Host {
    pub(super) directory: TempDir,
    pub(super) disk: Arc<Disk>,
    /// The host's end of the simulated tap. A datagram socket keeps packet boundaries, as a tap does.
    pub(super) tap_host_end: UnixDatagram,
    /// The network device's end of the simulated tap.
    tap: UnixDatagram,
    vsock: UnixListener,
}

impl Host {
    pub(super) fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("disk");
        File::create(&path)?.set_len(DISK_BYTES)?;
        let name = "data".to_owned();
        let serial = "incus_data".to_owned();
        let limits = protocol::Limits::default();
        let disk = Disk::open(&protocol::Disk { name, serial, path, readonly: false, shared: false, limits })?;
        let (tap_host_end, tap) = UnixDatagram::pair()?;
        let vsock = UnixListener::bind(directory.path().join("guest"))?;
        tap_host_end.set_nonblocking(true).and(tap.set_nonblocking(true)).and(vsock.set_nonblocking(true))?;
        Ok(Host { directory, disk: Arc::new(disk), tap_host_end, tap, vsock })
    }

    /// Returns a virtio network device whose MAC address repeats the byte `mac`.
    pub(super) fn network_device(&self, mac: u8) -> Result<Box<dyn Device>> {
        let config = protocol::Interface { tap_name: String::new(), mac: [mac; 6], mtu: None, allows_offloads: false };
        Ok(Box::new(Net::new(Arc::new(Tap { file: OwnedFd::from(self.tap.try_clone()?).into(), config }))))
    }

    pub(super) fn vsock(&self) -> Result<Box<dyn Device>> {
        Ok(Box::new(Vsock::new(self.vsock.try_clone()?, self.directory.path().to_owned())))
    }

    /// Returns a host client of the vsock device that has asked to connect to this port of the guest.
    pub(super) fn vsock_client(&self, port: u32) -> Result<UnixStream> {
        let mut client = UnixStream::connect(self.directory.path().join("guest"))?;
        std::io::Write::write_all(&mut client, format!("CONNECT {port}\n").as_bytes())?;
        client.set_nonblocking(true)?;
        Ok(client)
    }

    /// Returns a device of the type that `number` selects.
    pub(super) fn device(&self, number: u8) -> Result<Box<dyn Device>> {
        Ok(match number % 7 {
            0 => Box::new(Block::new(Arc::clone(&self.disk))),
            1 => self.network_device(2)?,
            2 => self.vsock()?,
            3 => Box::new(Share::new(self.directory.path().to_owned())),
            4 => Box::new(Console::new(Arc::default())),
            5 => Box::new(Balloon::new(Arc::default())),
            _ => Box::new(Rng),
        })
    }
}

/// The simulated guest's driver of one virtio device.
pub(super) struct Driver {
    pub(super) function: PciFunction,
    pub(super) memory: &'static Memory,
    /// The interrupts that the device has sent.
    pub(super) sent_interrupts: Arc<SentInterrupts>,
    queue_count: usize,
    /// The index of the next descriptor in each queue, for up to six queues.
    next_descriptors: [u16; 6],
    /// The number of request buffers used so far.
    buffer_count: u64,
}

/// The addresses of the descriptors, the available ring and the used ring of a queue.
pub(super) fn queue_structure_addresses(queue: usize) -> [u64; 3] {
    [0, 0x400, 0x800].map(|offset| 0x1000 * (queue as u64 + 1) + offset)
}

impl Driver {
    /// Returns a driver whose device is not set up yet. All drivers of one thread share their memory.
    pub(super) fn without_setup(device: Box<dyn Device>) -> Result<Self> {
        let memory = THREAD_MEMORY.with(|memory| *memory);
        let interrupts = Arc::<SentInterrupts>::default();
        let queue_count = device.kind().queue_count;
        let function = PciFunction::new(Slot { bus: 0, device: 1 }, device, memory, interrupts.clone())?;
        function.resume();
        Ok(Driver {
            function,
            memory,
            sent_interrupts: interrupts,
            queue_count,
            next_descriptors: [0; 6],
            buffer_count: 0,
        })
    }

    pub(super) fn new(device: Box<dyn Device>) -> Result<Self> {
        let mut driver = Driver::without_setup(device)?;
        driver.set_up(QUEUE_SIZE, queue_structure_addresses)?;
        Ok(driver)
    }

    /// Resets the device, and gives it empty queues of `size` descriptors at `queue_addresses`. Each queue uses its own
    /// index as its MSI-X vector and as the data of its interrupts.
    pub(super) fn set_up(&mut self, size: u16, queue_addresses: impl Fn(usize) -> [u64; 3]) -> Result<()> {
        // Clear the memory that holds the queues.
        self.memory.write_slice(&[0; 0x8000], GuestAddress(0))?;
        self.next_descriptors = [0; 6];
        let write = |offset, value: u64, size: usize| self.function.write(offset, &value.to_le_bytes()[..size]);
        // Set the enable bit in the MSI-X message control register, which is at 0x92 in the PCI configuration space.
        self.function.write_config(0x92, &[0, 0x80]);
        // The writes below go to the virtio common configuration: 0x08 and 0x0c are the driver's feature selector and
        // features, 0x14 the device status, 0x16 the queue selector, 0x18, 0x1a and 0x1c the queue's size, vector and
        // enable flag, and 0x20 its addresses. The MSI-X table begins at 0x2000. Each of its entries has 16 bytes, with
        // the interrupt data at offset 8.
        //
        // Reset the device, and accept only VIRTIO_F_VERSION_1. The status 11 is ACKNOWLEDGE | DRIVER | FEATURES_OK.
        write(0x14, 0, 1).and(write(0x08, 1, 4)).and(write(0x0c, 1, 4)).and(write(0x14, 11, 1))?;
        for queue in 0..self.queue_count as u64 {
            write(0x2008 + 16 * queue, queue, 8).and(write(0x16, queue, 2)).and(write(0x1a, queue, 2))?;
            (0x20..)
                .step_by(8)
                .zip(queue_addresses(queue as usize))
                .try_for_each(|(offset, address)| write(offset, address, 8))?;
            write(0x18, size.into(), 2).and(write(0x1c, 1, 2))?;
        }
        // The status 15 adds DRIVER_OK.
        write(0x14, 15, 1)
    }

    /// Returns this driver after its device's state was saved and restored into `device`, as in a migration.
    pub(super) fn moved_to(self, device: Box<dyn Device>) -> Result<Self> {
        let new_driver = Driver::without_setup(device)?;
        new_driver.function.restore(rmp_serde::from_slice(&rmp_serde::to_vec_named(&self.function.save()?)?)?)?;
        Ok(Driver { function: new_driver.function, sent_interrupts: new_driver.sent_interrupts, ..self })
    }

    /// Makes a chain available without checking it. Each descriptor is an address, a length, flags, and the index of
    /// the next descriptor relative to the head.
    pub(super) fn offer_raw(&mut self, queue: usize, chain: &[(u64, u32, u16, u16)]) -> Result<()> {
        let [table, ring, _] = queue_structure_addresses(queue).map(GuestAddress);
        let head = self.next_descriptors[queue];
        // The `idx` field of the available ring follows its 2 bytes of flags.
        let position = self.memory.read_obj::<u16>(GuestAddress(ring.0 + 2))?;
        let table = DescriptorTable::new(self.memory, table, QUEUE_SIZE);
        for (index, (address, length, flags, next)) in (head..).zip(chain) {
            let next = if *next < QUEUE_SIZE { (head + next) % QUEUE_SIZE } else { *next };
            table.store(index % QUEUE_SIZE, Descriptor::new(*address, *length, *flags, next).into())?;
        }
        self.next_descriptors[queue] = (head + chain.len() as u16) % QUEUE_SIZE;
        // `AvailRing::new` resets the index, so it is restored below.
        let ring = AvailRing::new(self.memory, ring, QUEUE_SIZE);
        ring.ring().ref_at(usize::from(position % QUEUE_SIZE))?.store(head);
        ring.idx().store(position.wrapping_add(1));
        Ok(())
    }

    /// Makes a request available with these bytes and this much space for the response. Returns the address of the
    /// response.
    pub(super) fn offer(&mut self, queue: usize, request: &[u8], capacity: u32) -> Result<u64> {
        self.buffer_count += 1;
        // Cycle through 12 buffers of 128 KiB, which all fit in the guest's memory.
        let address = FIRST_BUFFER_ADDRESS + self.buffer_count % 12 * 0x2_0000;
        self.memory.write_slice(request, GuestAddress(address))?;
        let response_address = address + request.len() as u64;
        self.offer_raw(queue, &[(address, request.len() as u32, NEXT, 1), (response_address, capacity, WRITE, 0)])
            .map(|()| response_address)
    }

    /// Lets the device process its queues.
    pub(super) fn process_queues(&self) -> Result<Wait> {
        self.function.process_queues()
    }
}

#[cfg(test)]
impl Driver {
    /// Returns how many requests of a queue the device has finished: the `idx` field of the used ring.
    pub(super) fn finished_count(&self, queue: usize) -> u16 {
        self.memory.read_obj(GuestAddress(queue_structure_addresses(queue)[2] + 2)).unwrap()
    }

    /// Offers a request, and lets the device work. Returns the answer, if there is one yet.
    pub(super) fn ask(&mut self, queue: usize, request: &[u8], capacity: u32) -> Result<Option<Vec<u8>>> {
        let finished_before = self.finished_count(queue);
        let address = self.offer(queue, request, capacity)?;
        self.process_queues()?;
        if self.finished_count(queue) == finished_before {
            return Ok(None);
        }
        // The used ring has a header of 4 bytes, and entries of 8 bytes. An entry has the written length at offset 4.
        let entry = queue_structure_addresses(queue)[2] + 4 + 8 * u64::from(finished_before % QUEUE_SIZE);
        let mut answer = vec![0; self.memory.read_obj::<u32>(GuestAddress(entry + 4))? as usize];
        self.memory.read_slice(&mut answer, GuestAddress(address))?;
        Ok(Some(answer))
    }
}

/// Takes `count` bytes of the input, padded with zeros after its end.
fn take(input: &mut &[u8], count: usize) -> Vec<u8> {
    let mut bytes = input.split_off(..count.min(input.len())).unwrap_or_default().to_vec();
    bytes.resize(count, 0);
    bytes
}

fn take_number(input: &mut &[u8], size: usize) -> u64 {
    little_endian_number(&take(input, size))
}

/// Interprets the input as arbitrary actions of a guest and a host on the device that its first byte selects. The
/// device may fail, but must neither panic nor hang.
#[cfg_attr(not(feature = "fuzz"), allow(unreachable_pub))]
pub fn fuzz(input: &[u8]) {
    let _result = run(input);
}

fn run(mut input: &[u8]) -> Result<()> {
    let input = &mut input;
    let host = Host::new()?;
    let device_type = take(input, 1)[0];
    let mut driver = Driver::new(host.device(device_type)?)?;
    let mut clients = Vec::new();
    while !input.is_empty() {
        let [action, size] = [0; 2].map(|_| usize::from(take(input, 1)[0]));
        let queue = action / 16 % driver.queue_count;
        match action % 16 {
            // Offer a well-formed request.
            0..=5 => drop(driver.offer(queue, &take(input, size), take_number(input, 2) as u32)?),
            // Offer a chain of arbitrary descriptors. `size` selects their number, and the widths of their fields.
            6 | 7 => {
                let mut take_descriptor = |_| {
                    let [address, length, flags, next] =
                        [size % 8 + 1, size / 8 % 4 + 1, 1, 1].map(|size| take_number(input, size));
                    (address, length as u32, flags as u16, next as u16)
                };
                driver.offer_raw(queue, &(0..=size / 32).map(&mut take_descriptor).collect::<Vec<_>>())?;
            }
            // Overwrite guest memory in the area of the queues.
            8 => driver.memory.write_slice(&take(input, size), GuestAddress(take_number(input, 2)))?,
            // Write to a register. The BAR has 0x4000 bytes.
            9 | 10 => driver.function.write(take_number(input, 2) % 0x4000, &take(input, size % 8 + 1))?,
            // Read a register, and write and read the PCI configuration space.
            11 => {
                driver.function.read(take_number(input, 2) % 0x4000, &mut take(input, size % 8 + 1));
                driver.function.write_config(size as u64, &take(input, size % 4 + 1));
                driver.function.read_config(size as u64, &mut [0; 4]);
            }
            12 => driver = driver.moved_to(host.device(device_type)?)?,
            13 => drop(host.tap_host_end.send(&take(input, size))),
            // Connect a vsock client, up to 8. Further clients would block until the device accepts them.
            14 if clients.len() < 8 => clients.push(host.vsock_client(size as u32)?),
            // Let a vsock client send data, or close the newest client.
            _ => match clients.get_mut(size % 8) {
                Some(client) if size < 128 => drop(std::io::Write::write(client, &take(input, size))),
                Some(_) | None => drop(clients.pop()),
            },
        }
        driver.process_queues()?;
        // Limit memory use: a guest can cause any number of interrupts.
        lock(&driver.sent_interrupts.0).clear();
    }
    Ok(())
}
