import { Cable } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import { addDevice, type DeviceOwner, type DeviceTarget, editDevice, removeDevice } from "../../actions/catalog/device";
import { Empty, Table } from "../../ui";

const wide = { wide: true };
const [ADD, ACTIONS] = [{ ...addDevice, ...wide }, [{ ...editDevice, ...wide }, removeDevice]];

/** Devices from profiles, each with the name of its profile. */
export type InheritedDevices = Record<string, { keys: Record<string, string>; from: string }>;

/** The devices of an instance or a profile. */
export function Devices({ owner, inherited }: { owner: DeviceOwner; inherited?: InheritedDevices }) {
  const own = owner.document.devices;
  const adding = { ...owner, inheritedNames: Object.keys(inherited ?? {}) };
  const rows: DeviceTarget[] = Object.keys({ ...inherited, ...own }).map((name) => ({
    ...owner,
    name,
    keys: own[name] ?? inherited?.[name]?.keys ?? {},
    inherited: !own[name],
  }));
  const keysOf = ({ keys: { type: _, ...keys } }: DeviceTarget) =>
    Object.entries(keys)
      .map((pair) => pair.join("="))
      .join("  ");
  const originOf = (row: DeviceTarget) => {
    const from = inherited?.[row.name]?.from;
    return row.inherited ? `Profile ${from}` : from ? `Overrides ${from}` : "Instance";
  };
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
        { title: "Type", value: (row) => row.keys.type, width: 90, optional: 1 },
        { title: "Keys", value: keysOf, mono: true, wrap: true, grow: 1, width: 160 },
        inherited && { title: "Defined by", value: originOf, width: 170, optional: 2 },
      ]}
      toolbar={rows.length > 0 && <ActionButton action={ADD} target={adding} />}
      menu={(row) => <ActionMenu compact actions={ACTIONS} target={row} />}
      empty={
        <Empty
          icon={Cable}
          title="No devices"
          action={<ActionButton action={ADD} target={adding} variant="primary" withCommand />}
        >
          Disks, network interfaces and port forwardings are devices.
        </Empty>
      }
    />
  );
}
