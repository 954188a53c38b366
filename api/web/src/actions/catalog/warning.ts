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
