import { href } from "../define.ts";
import { defineKind } from "./kind.ts";

export const profiles = defineKind({
  label: "profile",
  plural: "profiles",
  noun: ["profile"],
  path: "/1.0/profiles",
  need: "edit",
  renames: true,
  page: ({ name, project }) => href(["profiles", name], { project }),
  list: () => "/profiles",
  example: { name: "base", project: "default" },
});
