// Actions on the files inside an instance. In each action, `need: "guest"` requires the right to access a guest's data,
// `command` is the equivalent `basalt` command, `done` is the notification after success, and `example` is the input of
// a test that compares the command with the request. In a confirmation, `lost` lists what the action destroys.
import { FolderPlus, Trash2, Upload } from "lucide-react";
import { actionsOn, request } from "../define.ts";

/** The file or directory that an action is applied to. */
export interface FileTarget {
  name: string;
  instance: string;
  project: string;
  /** The absolute path in the guest. */
  path: string;
}

const action = actionsOn<FileTarget>();
const exampleDirectory = { name: "etc", instance: "web1", project: "default", path: "/etc" };
const FILES_ROUTE = "/1.0/instances/{name}/files";
const params = ({ instance, project }: FileTarget, path: string) => ({ name: instance, project, path });

export const joinPath = (directory: string, name: string) => `${directory.replace(/\/$/, "")}/${name}`;

export const uploadFile = action({
  label: "Upload",
  icon: Upload,
  need: "guest",
  title: ({ path }) => `Upload a file to ${path}`,
  initial: () => ({ file: null, name: "" }),
  fields: () => [
    { name: "file", label: "File", required: true },
    {
      name: "name",
      label: "Name in the guest",
      placeholder: "Unchanged",
      help: "A file of that name is replaced once the upload is complete.",
    },
  ],
  request: (directory, { file, name }) =>
    request(
      "post",
      FILES_ROUTE,
      params(directory, joinPath(directory.path, name || (file?.name ?? ""))),
      file ?? new Blob(),
    ),
  command: ({ instance, path }, { file, name }) => [
    "file",
    "push",
    file?.name ?? "FILE",
    instance + joinPath(path, name),
  ],
  done: (_, { file }) => `Uploaded ${file?.name}`,
  example: { target: exampleDirectory, input: { name: "motd" } },
});

export const createDirectory = action({
  label: "Create directory",
  icon: FolderPlus,
  need: "guest",
  title: ({ path }) => `Create a directory in ${path}`,
  initial: () => ({ name: "" }),
  fields: () => [{ name: "name", label: "Name", required: true }],
  request: (directory, { name }) =>
    request("post", FILES_ROUTE, params(directory, joinPath(directory.path, name)), undefined, {
      "X-Incus-type": "directory",
    }),
  command: ({ instance, path }, { name }) => ["file", "create", instance + joinPath(path, name), "--type=directory"],
  done: (_, { name }) => `Created ${name}`,
  example: { target: exampleDirectory, input: { name: "app" } },
});

export const deleteFile = action({
  label: "Delete",
  icon: Trash2,
  need: "guest",
  danger: true,
  confirm: ({ path }) => ({ text: "A directory must be empty.", lost: [path] }),
  request: (file) => request("delete", FILES_ROUTE, params(file, file.path)),
  command: ({ instance, path }) => ["file", "delete", instance + path],
  done: ({ name }) => `Deleted ${name}`,
  example: { target: { ...exampleDirectory, name: "motd", path: "/etc/motd" } },
});
