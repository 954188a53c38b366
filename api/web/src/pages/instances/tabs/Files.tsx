// The Files tab of an instance: a file browser for the guest or one of its snapshots.
import { useQuery } from "@tanstack/react-query";
import { Download, File, Folder, FolderOpen, Link2 } from "lucide-react";
import { Fragment } from "react";
import { ActionButton, ActionMenu } from "../../../actions";
import { createDirectory, deleteFile, joinPath, uploadFile } from "../../../actions/catalog/file";
import { type ApiRequest, type InstanceRow, isDirectory, type Schema, urlOf, useRequest } from "../../../api";
import { Badge, bytes, Empty, href, Link, Loaded, MenuItem, Table, Text, Time, useSearchParam } from "../../../ui";
import { saveDownload } from "./save";
import { TextFile } from "./TextFile";

type Entry = Schema<"FileEntry">;

const ICONS: Record<string, typeof File> = { directory: Folder, symlink: Link2 };

/**
 * Returns functions that build the API request (`source`) and the console link (`page`) for a file. They refer to the
 * snapshot that the URL names, or else to the instance. With `details`, the request lists a directory with the metadata
 * of each entry. Without it, the request reads the file and follows symbolic links.
 */
function useFileLocations({ name, project }: InstanceRow) {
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

function Breadcrumbs({ instance, path }: { instance: InstanceRow; path: string }) {
  const { page, snapshot } = useFileLocations(instance);
  const names = path.split("/").filter(Boolean);
  const crumbs = [instance.name, ...names].map((name, depth) => ({
    name,
    directory: `/${names.slice(0, depth).join("/")}`,
  }));
  return (
    <nav className="row wrap mono" aria-label="Path">
      {snapshot && <Badge tone="info">{`Snapshot ${snapshot}`}</Badge>}
      {crumbs.slice(0, -1).map(({ name, directory }) => (
        <Fragment key={directory}>
          <Link to={page({ directory })}>{name}</Link>
          <span className="muted">/</span>
        </Fragment>
      ))}
      <Text>{names.at(-1) ?? `${instance.name} /`}</Text>
    </nav>
  );
}

function EntryName({ entry }: { entry: Entry }) {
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
  const { source, page, snapshot } = useFileLocations(instance);
  const withDetails = true;
  // `every: false` turns off the periodic reload.
  const entries = useRequest(source<Entry[]>(path, withDetails), { every: false });
  const onDone = () => entries.refetch();
  // The target of an action is the object on which it acts.
  const directoryTarget = { name: path, instance: instance.name, project: instance.project, path };
  const pathOf = (entry: Entry) => joinPath(path, entry.name);
  const pageOf = (entry: Entry) => {
    if (entry.type === "symlink") return page({ link: pathOf(entry) });
    return page(entry.type === "directory" ? { directory: pathOf(entry) } : { file: pathOf(entry) });
  };
  return (
    <>
      <div className="row wrap">
        <div className="grow">
          <Breadcrumbs instance={instance} path={path} />
        </div>
        {!snapshot && <ActionButton action={{ ...createDirectory, onDone }} target={directoryTarget} />}
        {!snapshot && <ActionButton action={{ ...uploadFile, onDone }} target={directoryTarget} />}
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
            // The leading space sorts directories first.
            value: (row) => `${row.type === "directory" ? " " : ""}${row.name}`,
            cell: (row) => <EntryName entry={row} />,
            grow: 1,
          },
          {
            title: "Size",
            value: (row) => row.size,
            cell: (row) => row.type === "file" && bytes(row.size),
            align: "end",
            width: 90,
          },
          { title: "Mode", value: (row) => row.mode, mono: true, width: 80, hideRank: 2 },
          { title: "Owner", value: (row) => `${row.uid}:${row.gid}`, mono: true, hideRank: 3 },
          {
            title: "Modified",
            value: (row) => row.modified,
            cell: (row) => <Time value={row.modified * 1000} never="–" />,
            hideRank: 1,
          },
        ]}
        menu={(row) => (
          <ActionMenu
            compact
            actions={[!snapshot && { ...deleteFile, onDone }]}
            target={{ ...directoryTarget, name: row.name, path: pathOf(row) }}
          >
            {row.type === "file" && (
              <MenuItem label="Download" icon={Download} onAction={() => saveDownload(source(pathOf(row)))} />
            )}
          </ActionMenu>
        )}
        empty={<Empty icon={FolderOpen} title="The directory is empty" />}
      />
    </>
  );
}

function FileContents({ instance, path }: { instance: InstanceRow; path: string }) {
  const { source } = useFileLocations(instance);
  return (
    <TextFile source={source(path)} label={`Contents of ${path}`}>
      <Breadcrumbs instance={instance} path={path} />
    </TextFile>
  );
}

/** Shows the directory or file that a symbolic link in the guest points to. */
function LinkTarget({ instance, path }: { instance: InstanceRow; path: string }) {
  const source = useFileLocations(instance).source(path);
  const query = useQuery({
    queryKey: [source.url, "type"],
    queryFn: async ({ signal }) => ({ View: (await isDirectory(source, signal)) ? Directory : FileContents }),
    refetchInterval: false,
    refetchOnWindowFocus: false,
    gcTime: 0,
    // Exempts the query from the reload of all queries that follows a change.
    meta: { once: true },
  });
  return (
    <>
      {!query.data && <Breadcrumbs instance={instance} path={path} />}
      <Loaded query={query}>{({ View }) => <View instance={instance} path={path} />}</Loaded>
    </>
  );
}

export function Files({ instance }: { instance: InstanceRow }) {
  const [directory] = useSearchParam("directory", "/");
  const [file] = useSearchParam("file");
  const [link] = useSearchParam("link");
  if (link) return <LinkTarget key={link} instance={instance} path={link} />;
  if (file) return <FileContents instance={instance} path={file} />;
  return <Directory key={directory} instance={instance} path={directory} />;
}
