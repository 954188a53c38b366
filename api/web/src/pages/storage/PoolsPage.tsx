// The list of storage pools, with their usage across all members.
import { HardDrive } from "lucide-react";
import { pools } from "../../actions/catalog/storage";
import { type Schema, useAccess } from "../../api";
import { bytes, Meter, Page } from "../../ui";
import { distinctSpaces } from "../members/members";
import { ObjectTable } from "../objects/ObjectTable";
import { usePoolSpace } from "./space";

export default function PoolsPage() {
  const spacePerMember = usePoolSpace();
  // `distinctSpaces` counts a disk only once if several members share it.
  const sumBytes = (pool: string, field: "used" | "total") =>
    distinctSpaces(spacePerMember(pool).map((space) => space.pool)).reduce((total, space) => total + space[field], 0);
  const renderSpace = ({ name }: Schema<"Pool">) =>
    sumBytes(name, "total") > 0 && (
      <Meter inline label="Space" value={sumBytes(name, "used")} max={sumBytes(name, "total")} format={bytes} />
    );
  // The usage comes from the members' state. Reading it requires `inspect`, the right to view cluster-wide objects.
  const canInspect = useAccess().can("inspect");
  return (
    <Page title="Storage">
      <ObjectTable<Schema<"Pool">>
        kind={pools}
        scope={{}}
        icon={HardDrive}
        columns={[
          { title: "Driver", value: (row) => row.driver, width: 80 },
          { title: "Status", value: (row) => row.status, width: 90, hideRank: 3 },
          canInspect && {
            title: "Used",
            value: (row) => sumBytes(row.name, "used"),
            cell: renderSpace,
            width: 140,
            align: "end",
            hideRank: 1,
          },
          canInspect && {
            title: "Size on all members",
            id: "size",
            value: (row) => sumBytes(row.name, "total"),
            cell: (row) => bytes(sumBytes(row.name, "total")),
            width: 170,
            align: "end",
            hideRank: 2,
          },
        ]}
      >
        A pool holds root disks, volumes and images on each member.
      </ObjectTable>
    </Page>
  );
}
