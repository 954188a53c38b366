// Actions on images and their aliases. An action describes a button or menu entry. Its target is the object it acts on.
//
// `need` is the required permission, and `applies` says whether the action is offered for a target. `initial` and
// `fields` describe the form, and `confirm` a confirmation, whose `lost` lists the data that is destroyed. `request`
// builds the API request, `command` the arguments of the equivalent `basalt` command, and `done` the success message.
// A test uses `example` to check that the command sends the same request.
import { CloudDownload, RefreshCw, Tag, Trash2, Upload, X } from "lucide-react";
import { actionsOn, flag, request } from "../define.ts";
import { PUBLIC_REMOTE } from "./image-source.ts";

export interface ImageTarget {
  /** The image's first alias, or the start of its fingerprint. */
  name: string;
  project: string;
  fingerprint: string;
  aliases: { name: string }[];
  /** The remote image from which this image is updated, if any. */
  update_source?: unknown;
}

const action = actionsOn<ImageTarget>();
const exampleImage = {
  name: "debian",
  project: "default",
  fingerprint: "4f".repeat(32),
  aliases: [{ name: "debian" }],
};

export const downloadImage = actionsOn<{ project: string }>()({
  label: "Download image",
  icon: CloudDownload,
  need: "edit",
  initial: () => ({ source: "", alias: "", vm: false, auto_update: true }),
  fields: () => [
    {
      name: "source",
      label: "Name on the public server",
      required: true,
      placeholder: "debian/12",
      help: `From ${PUBLIC_REMOTE.server}`,
    },
    { name: "alias", label: "Alias", placeholder: "None" },
    { name: "vm", label: "For virtual machines" },
    { name: "auto_update", label: "Update automatically" },
  ],
  request: ({ project }, { source, alias, vm, auto_update }) =>
    request(
      "post",
      "/1.0/images",
      { project },
      {
        source: {
          type: "image",
          mode: "pull",
          protocol: "simplestreams",
          server: PUBLIC_REMOTE.server,
          alias: source,
          image_type: vm ? "virtual-machine" : "",
        },
        aliases: alias ? [{ name: alias }] : [],
        auto_update,
      },
    ),
  command: (_, { source, alias, vm, auto_update }) => [
    "image",
    "copy",
    PUBLIC_REMOTE.prefix + source,
    "local:",
    flag("alias", alias),
    flag("vm", vm),
    flag("auto-update", auto_update),
  ],
  done: (_, { source }) => `Downloaded ${source}`,
  example: { target: { project: "default" }, input: { source: "debian/12", alias: "debian" } },
});

export const uploadImage = actionsOn<{ project: string }>()({
  label: "Upload image",
  icon: Upload,
  need: "edit",
  initial: () => ({ file: null }),
  fields: () => [
    {
      name: "file",
      label: "Image file",
      required: true,
      help: "A unified image: one archive with the metadata and the root disk.",
    },
  ],
  request: ({ project }, { file }) =>
    request("post", "/1.0/images", { project }, file ?? new Blob(), {
      "X-Incus-filename": file?.name ?? "FILE",
    }),
  command: (_, { file }) => ["image", "import", file?.name ?? "FILE"],
  done: (_, { file }) => `Uploaded ${file?.name}`,
  example: { target: { project: "default" } },
});

export const addAlias = action({
  label: "Add alias",
  icon: Tag,
  need: "edit",
  title: ({ name }) => `Add an alias to ${name}`,
  initial: () => ({ name: "" }),
  fields: () => [{ name: "name", label: "Alias", required: true }],
  request: ({ project, fingerprint }, { name }) =>
    request("post", "/1.0/images/aliases", { project }, { name, target: fingerprint }),
  command: ({ fingerprint }, { name }) => ["image", "alias", "create", name, fingerprint.slice(0, 12)],
  done: (_, { name }) => `Added the alias ${name}`,
  example: { target: exampleImage, input: { name: "stable" } },
});

export const removeAlias = action({
  label: "Remove alias",
  icon: X,
  need: "edit",
  applies: ({ aliases }) => aliases.length > 0,
  title: ({ name }) => `Remove an alias of ${name}`,
  initial: ({ aliases }: ImageTarget) => ({ name: aliases[0]?.name ?? "" }),
  fields: ({ aliases }) => [{ name: "name", label: "Alias", options: aliases.map(({ name }) => name) }],
  request: ({ project }, { name }) => request("delete", "/1.0/images/aliases/{name}", { name, project }),
  command: (_, { name }) => ["image", "alias", "delete", name],
  done: (_, { name }) => `Removed the alias ${name}`,
  example: { target: exampleImage },
});

export const refreshImage = action({
  label: "Update",
  icon: RefreshCw,
  need: "edit",
  applies: ({ update_source }) => Boolean(update_source),
  request: ({ project, fingerprint }) => request("post", "/1.0/images/{fingerprint}/refresh", { fingerprint, project }),
  command: ({ fingerprint }) => ["image", "refresh", fingerprint.slice(0, 12)],
  done: ({ name }) => `${name} is up to date`,
  example: { target: exampleImage },
});

export const deleteImage = action({
  label: "Delete",
  icon: Trash2,
  need: "edit",
  danger: true,
  confirm: () => ({
    text: "Instances that were created from it are not changed.",
    lost: ["The image and its aliases"],
  }),
  request: ({ project, fingerprint }) => request("delete", "/1.0/images/{fingerprint}", { fingerprint, project }),
  command: ({ fingerprint }) => ["image", "delete", fingerprint.slice(0, 12)],
  done: ({ name }) => `Deleted ${name}`,
  example: { target: exampleImage },
});
