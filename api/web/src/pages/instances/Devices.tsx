import { Cable } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import {
  addDevice,
  type DeviceParent,
  type DeviceTarget,
  editDevice,
  removeDevice,
} from "../../actions/catalog/device";
import { Empty, Table } from "../../ui";

// `wide` opens the action's form in a wider dialog.
const ADD_ACTION = { ...addDevice, wide: true };
const ROW_ACTIONS = [{ ...editDevice, wide: true }, removeDevice];

/** The devices that an instance inherits, by name. `from` is the name of the profile. */
export type InheritedDevices = Record<string, { keys: Record<string, string>; from: string }>;

/** The devices of an instance or a profile. */
export function Devices({ parent, inherited }: { parent: DeviceParent; inherited?: InheritedDevices }) {
  const localDevices = parent.document.devices;
  // The `target` of an action is the object that it acts on: the parent for an addition, and otherwise one device.
  const addTarget = { ...parent, inheritedNames: Object.keys(inherited ?? {}) };
  const rows: DeviceTarget[] = Object.keys({ ...inherited, ...localDevices }).map((name) => ({
    ...parent,
    name,
    keys: localDevices[name] ?? inherited?.[name]?.keys ?? {},
    inherited: !localDevices[name],
  }));
  const formatKeys = ({ keys: { type: _, ...keys } }: DeviceTarget) =>
    Object.entries(keys)
      .map((pair) => pair.join("="))
      .join("  ");
  const originOf = (row: DeviceTarget) => {
    const profileName = inherited?.[row.name]?.from;
    return row.inherited ? `Profile ${profileName}` : profileName ? `Overrides ${profileName}` : "Instance";
  };
  // `fill` gives the table the remaining height of the page. `withCommand` shows the equivalent `basalt` command below
  // the button.
  return (
    <Table
      fill
      filter={rows.length > 10}
      label="devices"
      rows={rows}
      rowKey={(row) => row.name}
      sort="name"
      columns={[
        { title: "Name", value: (row) => row.name, width: 100 },
        { title: "Type", value: (row) => row.keys.type, width: 90, hideRank: 1 },
        { title: "Keys", value: formatKeys, mono: true, wrap: true, grow: 1, width: 160 },
        inherited && { title: "Defined by", value: originOf, width: 170, hideRank: 2 },
      ]}
      toolbar={rows.length > 0 && <ActionButton action={ADD_ACTION} target={addTarget} />}
      menu={(row) => <ActionMenu compact actions={ROW_ACTIONS} target={row} />}
      empty={
        <Empty
          icon={Cable}
          title="No devices"
          action={<ActionButton action={ADD_ACTION} target={addTarget} variant="primary" withCommand />}
        >
          Disks, network interfaces and port forwardings are devices.
        </Empty>
      }
    />
  );
}
