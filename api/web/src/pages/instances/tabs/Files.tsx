import { useQuery } from "@tanstack/react-query";
import { Download, File, Folder, FolderOpen, Link2 } from "lucide-react";
import { Fragment } from "react";
import { ActionButton, ActionMenu } from "../../../actions";
import { createDirectory, deleteFile, joinPath, uploadFile } from "../../../actions/catalog/file";
import { type ApiRequest, type InstanceRow, isDirectory, type Schema, urlOf, useRequest } from "../../../api";
import { Badge, bytes, Empty, href, Link, Loaded, MenuItem, Table, Text, Time, useSearchParam } from "../../../ui";
import { save } from "./save";
import { TextFile } from "./TextFile";

type Entry = Schema<"FileEntry">;

const ICONS: Record<string, typeof File> = { directory: Folder, symlink: Link2 };

/** The files of the instance, or of the snapshot in the URL. */
function useTree({ name, project }: InstanceRow) {
  const [snapshot] = useSearchParam("snapshot");
  const route = snapshot ? "/1.0/instances/{name}/snapshots/{snapshot}/files" : "/1.0/instances/{name}/files";
  return {
    snapshot,
    source: <T,>(path: string, details = false): ApiRequest<T> => ({
      method: "get",
      url: urlOf(route, { name, snapshot, project, path, details, follow: !details }),
    }),
    page: (search: { directory: string } | { file: string } | { link: string }) =>
      href(["instances", name], { project, tab: "files", snapshot, ...search }),
  };
}

function Path({ instance, path }: { instance: InstanceRow; path: string }) {
  const { page, snapshot } = useTree(instance);
  const names = path.split("/").filter(Boolean);
  const steps = [instance.name, ...names].map((name, depth) => ({
    name,
    directory: `/${names.slice(0, depth).join("/")}`,
  }));
  return (
    <nav className="row wrap mono" aria-label="Path">
      {snapshot && <Badge tone="info">{`Snapshot ${snapshot}`}</Badge>}
      {steps.slice(0, -1).map(({ name, directory }) => (
        <Fragment key={directory}>
          <Link to={page({ directory })}>{name}</Link>
          <span className="muted">/</span>
        </Fragment>
      ))}
      <Text>{names.at(-1) ?? `${instance.name} /`}</Text>
    </nav>
  );
}

function Name({ entry }: { entry: Entry }) {
  const Icon = ICONS[entry.type] ?? File;
  return (
    <span className="row">
      <Icon aria-label={entry.type} role="img" />
      <span className="truncate">
        <Text>{entry.name}</Text>
      </span>
    </span>
  );
}

function Directory({ instance, path }: { instance: InstanceRow; path: string }) {
  const { source, page, snapshot } = useTree(instance);
  const entries = useRequest(source<Entry[]>(path, true), { every: false });
  const onDone = () => entries.refetch();
  const here = { name: path, instance: instance.name, project: instance.project, path };
  const pathOf = (entry: Entry) => joinPath(path, entry.name);
  const pageOf = (entry: Entry) => {
    if (entry.type === "symlink") return page({ link: pathOf(entry) });
    return page(entry.type === "directory" ? { directory: pathOf(entry) } : { file: pathOf(entry) });
  };
  return (
    <>
      <div className="row wrap">
        <div className="grow">
          <Path instance={instance} path={path} />
        </div>
        {!snapshot && <ActionButton action={{ ...createDirectory, onDone }} target={here} />}
        {!snapshot && <ActionButton action={{ ...uploadFile, onDone }} target={here} />}
      </div>
      <Table
        fill
        label="files"
        rows={entries}
        rowKey={(row) => row.name}
        sort="name"
        to={pageOf}
        columns={[
          {
            title: "Name",
            value: (row) => `${row.type === "directory" ? " " : ""}${row.name}`,
            cell: (row) => <Name entry={row} />,
            grow: 1,
          },
          {
            title: "Size",
            value: (row) => row.size,
            cell: (row) => row.type === "file" && bytes(row.size),
            align: "end",
            width: 90,
          },
          { title: "Mode", value: (row) => row.mode, mono: true, width: 80, optional: 2 },
          { title: "Owner", value: (row) => `${row.uid}:${row.gid}`, mono: true, optional: 3 },
          {
            title: "Modified",
            value: (row) => row.modified,
            cell: (row) => <Time value={row.modified * 1000} never="–" />,
            optional: 1,
          },
        ]}
        menu={(row) => (
          <ActionMenu
            compact
            actions={[!snapshot && { ...deleteFile, onDone }]}
            target={{ ...here, name: row.name, path: pathOf(row) }}
          >
            {row.type === "file" && (
              <MenuItem label="Download" icon={Download} onAction={() => save(source(pathOf(row)))} />
            )}
          </ActionMenu>
        )}
        empty={<Empty icon={FolderOpen} title="The directory is empty" />}
      />
    </>
  );
}

function Contents({ instance, path }: { instance: InstanceRow; path: string }) {
  const { source } = useTree(instance);
  return (
    <TextFile source={source(path)} label={`Contents of ${path}`}>
      <Path instance={instance} path={path} />
    </TextFile>
  );
}

/** What a symbolic link leads to in the guest. */
function LinkTarget({ instance, path }: { instance: InstanceRow; path: string }) {
  const source = useTree(instance).source(path);
  const query = useQuery({
    queryKey: [source.url, "type"],
    queryFn: async ({ signal }) => ({ View: (await isDirectory(source, signal)) ? Directory : Contents }),
    refetchInterval: false,
    refetchOnWindowFocus: false,
    gcTime: 0,
    meta: { once: true },
  });
  return (
    <>
      {!query.data && <Path instance={instance} path={path} />}
      <Loaded query={query}>{({ View }) => <View instance={instance} path={path} />}</Loaded>
    </>
  );
}

export function Files({ instance }: { instance: InstanceRow }) {
  const [directory] = useSearchParam("directory", "/");
  const [file] = useSearchParam("file");
  const [link] = useSearchParam("link");
  if (link) return <LinkTarget key={link} instance={instance} path={link} />;
  if (file) return <Contents instance={instance} path={file} />;
  return <Directory key={directory} instance={instance} path={directory} />;
}
