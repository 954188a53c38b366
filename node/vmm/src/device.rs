//! The devices of a VM. All but the serial port are VIRTIO 1.2 devices on PCI.
//!
//! The diagram shows how the guest reaches a device. The modules that implement each path are on the right.
//!
//! ```text
//!   vCPU --port I/O, MMIO--> Bus --> PciFunction: PCI, MSI-X, the virtio registers                    bus, pci
//!   thread of a PciFunction --> Device::process_queues --> Queues: validated descriptor chains        queue
//! ```

pub(crate) mod balloon;
pub(crate) mod block;
mod bus;
pub(crate) mod console;
pub(crate) mod net;
mod pci;
mod queue;
pub(crate) mod rng;
pub(crate) mod serial;
// The configuration share: gives the guest read-only access to its `config` directory, through 9P.
pub(crate) mod share;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing;
mod virtio;
pub(crate) mod vsock;

pub(crate) use bus::{Bus, BusState};
pub(crate) use pci::PciFunction;
pub(crate) use virtio::{Device, Event, Interrupts, lock};
