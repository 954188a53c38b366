// The action on warnings. `actionsOn<T>()` returns a function that declares an action on objects of type `T`. `need` is
// the required permission, `command` the arguments of the equivalent `basalt` command, and `done` the notification
// after success. A test uses `example` to check that the action and its command send the same requests.
import { Check } from "lucide-react";
import { actionsOn, request } from "../define.ts";

export const acknowledgeWarning = actionsOn<{ id: string }>()({
  label: "Acknowledge",
  icon: Check,
  need: "cluster",
  request: ({ id }) => request("put", "/1.0/warnings/{id}", { id }, { status: "acknowledged" }),
  command: ({ id }) => ["warning", "acknowledge", id],
  done: () => "Acknowledged the warning",
  example: { target: { id: "6916c8a6-9b7d-4abd-90b3-aedfec7ec7da" } },
});
