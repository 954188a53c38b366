// The button in the top bar that lists the running operations.
import { Activity } from "lucide-react";
import { DialogTrigger, Popover } from "react-aria-components";
import { ActionButton } from "../actions";
import { cancelOperation } from "../actions/catalog/operation";
import { type Operation, progressOf, useOperations } from "../api";
import { Badge, Button, count, Progress, Text, Time } from "../ui";

const MAX_LISTED_OPERATIONS = 50;

/** Returns the name of the instance or other object that an operation works on. */
function subjectOf({ resources }: Operation): string {
  const [url = ""] = resources?.instances ?? Object.values(resources ?? {}).flat();
  return url.replace(/\?.*/, "").replace(/.*\//, "");
}

export function Operations() {
  const operations = useOperations();
  return (
    <DialogTrigger>
      <Button icon={Activity} label={count(operations.length, "running operation")} variant="quiet">
        {operations.length > 0 && <Badge tone="info">{count(operations.length)}</Badge>}
      </Button>
      <Popover className="popover" placement="bottom end" offset={4} aria-label="Running operations">
        <div className="operations">
          {operations.length === 0 && <p className="muted">No operation is running.</p>}
          {operations.slice(0, MAX_LISTED_OPERATIONS).map((operation) => (
            <div key={operation.id} className="stack tight">
              <div className="row">
                <span className="grow truncate">
                  <Text>{operation.description}</Text>{" "}
                  <strong>
                    <Text>{subjectOf(operation)}</Text>
                  </strong>
                </span>
                <span className="muted small">
                  <Time value={operation.created_at} />
                </span>
                {operation.may_cancel && (
                  <ActionButton action={cancelOperation} target={operation} iconOnly compact variant="quiet" />
                )}
              </div>
              <Progress text={progressOf(operation) || "Running"} />
            </div>
          ))}
          {operations.length > MAX_LISTED_OPERATIONS && (
            <p className="muted">{count(operations.length - MAX_LISTED_OPERATIONS)} more</p>
          )}
        </div>
      </Popover>
    </DialogTrigger>
  );
}
