// The image of a new or reinstalled instance. It is named as on the command line: by alias, by fingerprint, or as
// `images:NAME`.
import { type Field, list, optionsFrom, type Schema } from "../define.ts";

/** The public image server, which the `basalt` command calls `images:`. */
export const PUBLIC_REMOTE = { prefix: "images:", server: "https://images.linuxcontainers.org" };

/** Converts the name of an image to the `source` of a request. 12 to 64 hexadecimal digits are a fingerprint. */
export function imageSource(image: string): Schema<"InstanceSource"> {
  const { prefix, server } = PUBLIC_REMOTE;
  if (image.startsWith(prefix))
    return { type: "image", mode: "pull", protocol: "simplestreams", server, alias: image.slice(prefix.length) };
  return /^[0-9a-f]{12,64}$/.test(image) ? { type: "image", fingerprint: image } : { type: "image", alias: image };
}

/** The form field for an image. It suggests the project's images for this instance `type`, but any text is allowed. */
export function imageField(project: string, type: string): Field<"image"> {
  return {
    name: "image",
    label: "Image",
    required: true,
    free: true,
    placeholder: "images:debian/12",
    help: "An alias or fingerprint of this project, or images:NAME, which the member downloads from the public server.",
    options: optionsFrom(
      list("/1.0/images", { project }),
      (image) =>
        image.type === type && {
          value: image.aliases[0]?.name ?? image.fingerprint.slice(0, 12),
          label: image.properties.description ?? image.filename,
        },
    ),
  };
}
