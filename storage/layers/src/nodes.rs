//! Describes the layers of a disk as nodes of QEMU's block graph. A layer is a qcow2 or raw file, and a disk is a chain
//! of layers, each backed by the one below. The top layer is writable; the frozen layers below it are read-only. Node
//! names are derived from the layers' ids, so a restarted agent recognises them.

use serde_json::{Value, json};

use crate::{Chain, Format, Layer};

const FROZEN_PREFIX: &str = "frozen-";
const TOP_PREFIX: &str = "top-";
const FILE_PREFIX: &str = "file-";

/// The cache mode with which QEMU accesses the layers' files.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cache {
    /// Whether to bypass the host's page cache.
    pub is_direct: bool,
    /// Whether to ignore flush requests.
    pub no_flush: bool,
}

impl Cache {
    /// Returns the value of a node's `cache` option.
    pub fn options(self) -> Value {
        json!({ "direct": self.is_direct, "no-flush": self.no_flush })
    }

    /// The node of a regular file.
    pub fn file_node(self, filename: &str) -> Value {
        let aio = if self.is_direct { "native" } else { "threads" };
        json!({ "driver": "file", "filename": filename, "aio": aio, "cache": self.options() })
    }
}

/// Whether a node with this name belongs to a layer.
pub fn is_layer_node(name: &str) -> bool {
    [FROZEN_PREFIX, TOP_PREFIX, FILE_PREFIX].iter().any(|prefix| name.starts_with(prefix))
}

/// Builds a node name from the upper 96 bits of `id`, to stay within QEMU's limit of 31 characters.
fn node_name(prefix: &str, id: u128) -> String {
    format!("{prefix}{:024x}", id >> 32)
}

impl Layer {
    /// Returns the name of the layer's format node while the layer is writable.
    pub fn top_node_name(&self) -> String {
        node_name(TOP_PREFIX, self.id.as_u128())
    }

    /// Returns the name of the layer's file node while the layer is writable.
    pub fn file_node_name(&self) -> String {
        node_name(FILE_PREFIX, self.id.as_u128())
    }

    /// Returns the writable file node. It is defined separately from the format node, so that the format node can be
    /// reopened without the file. A running QEMU has dropped its privileges, and could not open the file again.
    pub fn file_node(&self, filename: &str, cache: Cache) -> Value {
        let mut node = cache.file_node(filename);
        node["node-name"] = self.file_node_name().into();
        node["discard"] = "unmap".into();
        if self.format == Format::Qcow2 {
            // Avoid native AIO. Writes that extend a qcow2 file complete synchronously, and the native AIO code of
            // QEMU 10.0 recurses for each such write, so a long sequence of them overflows its stack.
            node["aio"] = "threads".into();
        }
        node
    }

    /// Returns the writable format node, which refers to the layer's file node and to the node named `backing`.
    pub fn top_node(&self, backing: Option<String>, cache: Cache) -> Value {
        let node = json!({
            "node-name": self.top_node_name(), "read-only": false, "discard": "unmap", "file": self.file_node_name(),
        });
        self.with_format(node, backing, cache)
    }

    fn with_format(&self, mut node: Value, backing: Option<String>, cache: Cache) -> Value {
        node["driver"] = self.format.as_str().into();
        node["cache"] = cache.options();
        if self.format == Format::Qcow2 {
            // Set even if null, which overrides the backing file name in the header.
            node["backing"] = backing.into();
        }
        node
    }
}

impl Chain {
    /// Returns the name of the read-only node for the lowest `count` layers, or `None` if `count` is 0. The name
    /// depends on all these layers, because a merge changes the backing chain of a layer.
    pub fn frozen_node_name(&self, count: usize) -> Option<String> {
        let ids = self.layers().into_iter().take(count).map(|layer| layer.id.as_u128());
        ids.reduce(|combined_id, id| combined_id ^ id).map(|ids| node_name(FROZEN_PREFIX, ids))
    }

    /// Returns the read-only node of the layer at `index`, counted from the lowest layer. The node takes no file locks,
    /// because QEMU opens it for a newly frozen layer while the writable node of the same file is still open.
    pub fn frozen_node(&self, index: usize, filename: &str, cache: Cache) -> Value {
        let mut file = cache.file_node(filename);
        file["locking"] = "off".into();
        let node = json!({ "node-name": self.frozen_node_name(index + 1), "read-only": true, "file": file });
        self.lower_layers.get(index).unwrap_or(&self.top).with_format(node, self.frozen_node_name(index), cache)
    }

    /// Returns all nodes for a command line in dependency order, and the name of the topmost node.
    pub fn nodes(&self, writable: bool, cache: Cache) -> (Vec<Value>, String) {
        let filename_of = |layer: &Layer| self.path(layer).to_string_lossy().into_owned();
        let frozen_node_at = |(index, layer)| self.frozen_node(index, &filename_of(layer), cache);
        let mut nodes: Vec<Value> = self.lower_layers.iter().enumerate().map(frozen_node_at).collect();
        let lower_count = self.lower_layers.len();
        let top = &self.top;
        if writable {
            nodes.extend([
                top.file_node(&filename_of(top), cache),
                top.top_node(self.frozen_node_name(lower_count), cache),
            ]);
            (nodes, top.top_node_name())
        } else {
            nodes.push(frozen_node_at((lower_count, top)));
            (nodes, self.frozen_node_name(lower_count + 1).unwrap_or_default())
        }
    }
}
