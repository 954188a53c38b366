// The page of one storage pool, with its volumes and its usage on each member.
import { Database } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import { createVolume, memberOf, pools, uploadIso, volumeHref } from "../../actions/catalog/storage";
import { request, type Schema, useAccess, useList } from "../../api";
import { useProject } from "../../shell";
import { Badge, bytes, Empty, Meter, Panel, parseBytes, Select, Table, Time, useParam, useSearchParam } from "../../ui";
import { History } from "../history/History";
import { ObjectPage } from "../objects/ObjectPage";
import { usePoolSpace } from "./space";
import { contentTypeLabel as contentTypeLabelOf, volumeActions } from "./volume";

const sizeOf = ({ config }: Schema<"Volume">) => parseBytes(config.size ?? "");

function Volumes({ pool }: { pool: string }) {
  const { project, allProjects, scope } = useProject();
  const query = useList("/1.0/storage-pools/{name}/volumes/{kind}", { name: pool, kind: "custom", ...scope });
  // Names with a slash are those of snapshots.
  const data = query.data
    ?.filter(({ name }) => !name.includes("/"))
    .map((row) => ({ ...row, pool, project: allProjects ? row.project : project }));
  const target = { pool, project };
  const attachedInstancesOf = ({ used_by }: Schema<"Volume">) =>
    used_by.map((url) => decodeURIComponent(url.replace(/\?.*/, "").replace(/.*\//, ""))).join(", ");
  return (
    <Table
      fill
      label="volumes"
      rows={{ ...query, data }}
      rowKey={volumeHref}
      sort="name"
      to={volumeHref}
      toolbar={
        <>
          {Boolean(data?.length) && <ActionButton action={createVolume} target={target} variant="primary" />}
          <ActionButton action={uploadIso} target={target} />
        </>
      }
      menu={(row) => <ActionMenu compact actions={volumeActions} target={row} />}
      columns={[
        // `grow` is a column's share of the spare width.
        { title: "Name", value: (row) => row.name, grow: 1 },
        allProjects && { title: "Project", value: (row) => row.project, width: 100, hideRank: 4 },
        { title: "Contents", value: contentTypeLabelOf, width: 110 },
        { title: "Member", value: memberOf, width: 90, hideRank: 2 },
        {
          title: "Size",
          value: sizeOf,
          cell: (row) => Boolean(sizeOf(row)) && bytes(sizeOf(row) ?? 0),
          width: 90,
          align: "end",
          hideRank: 3,
        },
        { title: "Attached to", value: attachedInstancesOf, grow: 1, hideRank: 1 },
        {
          title: "Created",
          value: (row) => Date.parse(row.created_at),
          cell: (row) => <Time value={row.created_at} />,
          width: 104,
          hideRank: 5,
        },
        { title: "Description", value: (row) => row.description, grow: 2, hideRank: 6 },
      ]}
      empty={
        <Empty
          icon={Database}
          title="No volumes"
          action={<ActionButton action={createVolume} target={target} variant="primary" withCommand />}
        >
          A volume keeps data independently of the instances that use it.
        </Empty>
      }
    />
  );
}

function Usage({ name }: { name: string }) {
  const spaces = usePoolSpace()(name);
  const [selectedMember, setSelectedMember] = useSearchParam("member", spaces[0]?.member);
  return (
    <>
      <Panel title="Space on each member">
        {spaces.map(({ member, used, total }) => (
          <Meter key={member} label={member} value={used} max={total} format={bytes} />
        ))}
      </Panel>
      {spaces.length > 1 && (
        <div className="row">
          <Select
            label="History of the member"
            options={spaces.map(({ member }) => member)}
            value={selectedMember}
            onChange={setSelectedMember}
          />
        </div>
      )}
      {selectedMember && (
        <History
          title={`Usage on ${selectedMember}`}
          source={(range) =>
            request("get", "/1.0/storage-pools/{name}/history", { name, target: selectedMember, range })
          }
        />
      )}
    </>
  );
}

export default function PoolPage() {
  const name = useParam("name");
  const { can } = useAccess();
  return (
    <ObjectPage<Schema<"Pool">>
      kind={pools}
      object={{ name }}
      status={({ driver }) => <Badge>{driver}</Badge>}
      tabs={() => [
        { id: "volumes", label: "Volumes", content: <Volumes pool={name} /> },
        // "inspect" is the right to read objects that belong to no project, such as members.
        can("inspect") && { id: "usage", label: "Usage", content: <Usage name={name} /> },
      ]}
    />
  );
}
