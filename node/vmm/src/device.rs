//! The devices of a VM. All but the serial port are VIRTIO 1.2 devices on PCI.
//!
//! ```text
//!   processor --ports, addresses--> Bus --> Function: PCI, MSI-X, the registers of virtio           bus, pci
//!   its thread --> Device::work --> Queues: checked chains of buffers in the guest's memory          queue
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
pub(crate) mod share;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing;
mod virtio;
pub(crate) mod vsock;

pub(crate) use bus::{Bus, BusState};
pub(crate) use pci::Function;
pub(crate) use virtio::{Device, Event, Interrupts, lock};
