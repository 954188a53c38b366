import { HardDrive } from "lucide-react";
import { pools } from "../../actions/catalog/storage";
import { type Schema, useAccess } from "../../api";
import { bytes, Meter, Page } from "../../ui";
import { distinctSpaces } from "../members/members";
import { ObjectTable } from "../objects/ObjectTable";
import { useSpace } from "./space";

export default function PoolsPage() {
  const spaceOf = useSpace();
  const sum = (pool: string, figure: "used" | "total") =>
    distinctSpaces(spaceOf(pool).map((one) => one.pool)).reduce((all, one) => all + one[figure], 0);
  const space = ({ name }: Schema<"Pool">) =>
    sum(name, "total") > 0 && (
      <Meter inline label="Space" value={sum(name, "used")} max={sum(name, "total")} format={bytes} />
    );
  const inspects = useAccess().can("inspect");
  return (
    <Page title="Storage">
      <ObjectTable<Schema<"Pool">>
        kind={pools}
        place={{}}
        icon={HardDrive}
        columns={[
          { title: "Driver", value: (row) => row.driver, width: 80 },
          { title: "Status", value: (row) => row.status, width: 90, optional: 3 },
          inspects && {
            title: "Used",
            value: (row) => sum(row.name, "used"),
            cell: space,
            width: 140,
            align: "end",
            optional: 1,
          },
          inspects && {
            title: "Size on all members",
            id: "size",
            value: (row) => sum(row.name, "total"),
            cell: (row) => bytes(sum(row.name, "total")),
            width: 170,
            align: "end",
            optional: 2,
          },
        ]}
      >
        A pool holds root disks, volumes and images on each member.
      </ObjectTable>
    </Page>
  );
}
