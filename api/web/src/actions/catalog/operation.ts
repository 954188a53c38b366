import { X } from "lucide-react";
import { actionsOn, request } from "../define.ts";

// `blocked` returns why the action cannot run, and `done` the notification after success. A test uses `example` to
// check that the `basalt` command sends the same request as the action. Its `target` is the operation to cancel.
export const cancelOperation = actionsOn<{ id: string; may_cancel: boolean }>()({
  label: "Cancel operation",
  icon: X,
  // Cancelling requires the same permission as the request that started the operation, so only the server can check it.
  need: "nothing",
  blocked: ({ may_cancel }) => !may_cancel && "This operation cannot be cancelled",
  request: ({ id }) => request("delete", "/1.0/operations/{id}", { id }),
  command: ({ id }) => ["operation", "delete", id],
  done: () => "Cancelled the operation",
  example: { target: { id: "6916c8a6-9b7d-4abd-90b3-aedfec7ec7da", may_cancel: true } },
});
