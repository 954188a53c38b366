// A user's work in the console, against three real members with the images `busybox` and `tiny`.
import "./walk/instances.ts";
import "./walk/tenants.ts";
import "./walk/pages.ts";
import "./walk/failures.ts";
import { finish } from "./support/step.ts";

await finish();
