// The page of one storage volume, with the instances that use it, its snapshots and its configuration.
import { Camera } from "lucide-react";
import { ActionButton, ActionMenu, ObjectEditor } from "../../actions";
import {
  attachVolume,
  deleteVolumeSnapshot,
  restoreVolume,
  snapshotVolume,
  type VolumeTarget,
  volumeParams,
} from "../../actions/catalog/storage";
import { request, useGet, useList, useRequest } from "../../api";
import { useProject } from "../../shell";
import { Badge, bytes, Empty, href, Loaded, Page, Table, Tabs, Time, useParam, useSearchParam } from "../../ui";
import { UsedBy } from "../objects/UsedBy";
import { contentTypeLabel, volumeActions } from "./volume";

const VOLUME_ROUTE = "/1.0/storage-pools/{name}/volumes/{kind}/{volume}";

/**
 * The table of a volume's snapshots, newest first. `fill` gives it the remaining height of the page. A column's `grow`
 * is its share of the spare width.
 */
function Snapshots({ volume }: { volume: VolumeTarget }) {
  const query = useList(`${VOLUME_ROUTE}/snapshots`, volumeParams(volume));
  const data = query.data?.map((row) => ({
    ...row,
    name: row.name.replace(/.*\//, ""),
    project: volume.project,
    volume,
  }));
  return (
    <Table
      fill
      label="snapshots"
      rows={{ ...query, data }}
      rowKey={(row) => row.name}
      sort="-taken"
      toolbar={Boolean(data?.length) && <ActionButton action={snapshotVolume} target={volume} />}
      menu={(row) => <ActionMenu compact actions={[restoreVolume, deleteVolumeSnapshot]} target={row} />}
      columns={[
        { title: "Name", value: (row) => row.name, grow: 1 },
        { title: "Taken", value: (row) => Date.parse(row.created_at), cell: (row) => <Time value={row.created_at} /> },
        { title: "Expires", cell: (row) => <Time value={row.expires_at} />, hideRank: 1 },
      ]}
      empty={
        <Empty
          icon={Camera}
          title="No snapshots"
          action={<ActionButton action={snapshotVolume} target={volume} variant="primary" withCommand />}
        />
      }
    />
  );
}

export default function VolumePage() {
  const pool = useParam("pool");
  const name = useParam("name");
  const { project } = useProject();
  const [location] = useSearchParam("member");
  const params = volumeParams({ pool, name, project, location, content_type: "" });
  const source = request("get", VOLUME_ROUTE, params);
  const query = useRequest(source);
  const usage = useGet(`${VOLUME_ROUTE}/state`, params).data?.usage;
  const volume = query.data && { pool, name, project, location, content_type: query.data.content_type };
  const commandArgs = [pool, name, ...(location ? [`--target=${location}`] : [])];
  // The editor shows the equivalent command, `basalt NOUN set WORDS`. `entity` selects the valid configuration keys.
  const editor = (
    <ObjectEditor
      {...{ source, name, project, words: commandArgs }}
      need="edit"
      entity="storage_volume"
      noun={["storage", "volume"]}
    />
  );
  const facts = volume && [
    contentTypeLabel(volume),
    location && `On ${location}`,
    usage && `${bytes(usage.used)} used`,
  ];
  return (
    <Page
      title={name}
      crumbs={[
        { label: "Pools", to: "/storage" },
        { label: pool, to: href(["storage", pool]) },
      ]}
      description={query.data?.description}
      status={facts?.map((fact) => fact && <Badge key={fact}>{fact}</Badge>)}
      actions={
        volume && (
          <>
            <ActionButton action={attachVolume} target={volume} />
            <ActionMenu actions={volumeActions} target={volume} />
          </>
        )
      }
    >
      <Loaded query={query}>
        {({ used_by }) => (
          <Tabs
            // The URL keeps this search parameter when the user switches tabs.
            keep={{ member: location }}
            tabs={[
              { id: "users", label: "Attached to", count: used_by.length, content: <UsedBy urls={used_by} /> },
              volume &&
                volume.content_type !== "iso" && {
                  id: "snapshots",
                  label: "Snapshots",
                  content: <Snapshots volume={volume} />,
                },
              { id: "configuration", label: "Configuration", content: editor },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}
