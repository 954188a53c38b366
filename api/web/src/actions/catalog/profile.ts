// The actions that create, rename and delete profiles. `defineKind` generates them from this description.
import { href } from "../define.ts";
import { defineKind } from "./kind.ts";

export const profiles = defineKind({
  label: "profile",
  plural: "profiles",
  // The subcommand of `basalt`, for the command line that is equivalent to each action.
  noun: ["profile"],
  path: "/1.0/profiles",
  need: "edit",
  renames: true,
  // The console paths of a profile's page, and of the list of profiles.
  page: ({ name, project }) => href(["profiles", name], { project }),
  list: () => "/profiles",
  // A sample profile for the tests that compare each action with its command line.
  example: { name: "base", project: "default" },
});
