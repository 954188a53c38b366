//! Keys of devices of type `unix-char` and `unix-block`. Each entry has the constant, its type, the key, the accepted
//! values, the default and the help. `live` means that a change affects a running guest at once.
//!
//! The table begins with its name in the API, its title and its introduction. The default of an `OptionalKey` is only a
//! description for users. A `Family` is all keys that match a pattern, and `LINE` accepts one line of text.

use super::check::{BOOL, LINE, MODE as PERMISSIONS, TEXT, number, one_of};
use super::{Family, Key, OptionalKey, table};

table! {
    "device-unix-char-block", "Device files",
    "Devices of type unix-char and unix-block: `basalt config device set INSTANCE DEVICE`. A container may read and \
     write a character or block device of its member. Either source or path must be set.";

    GID: Key<u32> = "gid", number(0, 4_294_967_294), "0", "Group ID of the file in the container.";
    MAJOR: OptionalKey<u32> = "major", number(0, 4_095), "the source's",
        "Major device number. With minor, the source need not exist.";
    MINOR: OptionalKey<u32> = "minor", number(0, 1_048_575), "the source's", "Minor device number.";
    MODE: Key<u32> = "mode", PERMISSIONS, "0660", "Permissions of the file.";
    PATH: OptionalKey<String> = "path", LINE, "the source", "Path of the file in the container.";
    REQUIRED: Key<bool> = "required", BOOL, "true",
        "Whether the device must exist for the container to start. If not, it is attached when the container \
         starts or changes while the device exists.";
    SOURCE: OptionalKey<String> = "source", LINE, "the path", "Path of the device on the member.";
    TYPE: OptionalKey<&'static str> = "type", one_of(&["unix-block", "unix-char"]), "", "The kind of device.";
    UID: Key<u32> = "uid", number(0, 4_294_967_294), "0", "User ID of the file in the container.";
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
