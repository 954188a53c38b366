// The buttons and menus that start actions, and the component that renders their dialogs. An action is something that a
// user can do to an object, its target, such as stopping an instance. `commandOf` returns the equivalent `basalt`
// command. `blocked` is the reason why an action cannot run at present.
import { Ellipsis, Terminal } from "lucide-react";
import type { ReactNode } from "react";
import {
  Button,
  type ButtonProps,
  Command,
  copy,
  type Maybe,
  Menu,
  MenuItem,
  MenuSeparator,
  notify,
  Submenu,
  withoutFalsy,
} from "../ui";
import { ActionDialog, SecretDialog } from "./ActionDialog";
import { BulkDialog } from "./BulkDialog";
import { commandOf, initialInputOf, type Target } from "./define";
import {
  dialogStore,
  needsDialog,
  type OfferedAction,
  openDialog,
  pendingSecrets,
  startAction,
  useAvailability,
} from "./run";

type ActionList<T> = readonly Maybe<OfferedAction<NoInfer<T>>>[];

interface ActionButtonProps<T> extends Pick<ButtonProps, "variant" | "compact" | "children"> {
  action: OfferedAction<NoInfer<T>>;
  target: T;
  iconOnly?: boolean;
  /** Also shows the equivalent `basalt` command below the button. Used in empty lists. */
  withCommand?: boolean;
}

/**
 * A button that starts an action. It is hidden without the permission, and disabled, with the reason as its tooltip,
 * while the action is blocked.
 */
export function ActionButton<T extends Target>({
  action,
  target,
  iconOnly,
  withCommand,
  children,
  ...rest
}: ActionButtonProps<T>) {
  const { shown: isShown, blocked } = useAvailability()(action, target);
  if (!isShown) return null;
  return (
    <>
      <Button
        {...rest}
        icon={action.icon}
        label={iconOnly ? action.label : undefined}
        disabled={blocked}
        onPress={() => startAction(action, target)}
      >
        {!iconOnly && (children ?? action.label)}
      </Button>
      {withCommand && (
        <Command text={commandOf(action, target, initialInputOf(action, target, action.example?.input))} />
      )}
    </>
  );
}

interface ActionMenuProps<T> {
  actions: ActionList<T>;
  target: T;
  /** The name in the menu's label. Default: the target's name. */
  name?: string;
  /** Uses a small button, for a table row. */
  compact?: boolean;
  /** `MenuItem`s before the actions. */
  children?: ReactNode;
}

/**
 * A menu of the actions that apply to a target, with the dangerous ones last and a submenu that copies their commands.
 */
export function ActionMenu<T extends Target>({
  actions,
  target,
  name = target.name,
  compact,
  children,
}: ActionMenuProps<T>) {
  const availability = useAvailability();
  const shownActions = withoutFalsy(actions).filter((action) => availability(action, target).shown);
  if (shownActions.length === 0 && !children) return null;
  const label = name ? `Actions for ${name}` : "Actions";
  return (
    <Menu trigger={<Button icon={Ellipsis} label={label} compact={compact} variant={compact ? "quiet" : undefined} />}>
      {children}
      {Boolean(children) && shownActions.length > 0 && <MenuSeparator />}
      {shownActions.length > 0 && <ActionItems actions={shownActions} target={target} />}
    </Menu>
  );
}

function ActionItems<T extends Target>({ actions, target }: { actions: OfferedAction<T>[]; target: T }) {
  const availability = useAvailability();
  const renderItem = (action: OfferedAction<T>) => (
    <MenuItem
      key={action.label}
      label={action.label + (needsDialog(action) ? "…" : "")}
      icon={action.icon}
      danger={action.danger}
      disabled={availability(action, target).blocked}
      onAction={() => startAction(action, target)}
    />
  );
  const safeActions = actions.filter(({ danger }) => !danger);
  const dangerousActions = actions.filter(({ danger }) => danger);
  return (
    <>
      {safeActions.map(renderItem)}
      {safeActions.length > 0 && dangerousActions.length > 0 && <MenuSeparator />}
      {dangerousActions.map(renderItem)}
      <MenuSeparator />
      <Submenu label="Copy command" icon={Terminal}>
        {[...safeActions, ...dangerousActions].map((action) => {
          const text = commandOf(action, target, initialInputOf(action, target, action.preset));
          return (
            <MenuItem
              key={action.label}
              label={action.label}
              detail={<code>{text}</code>}
              onAction={async () => (await copy(text)) && notify("Copied the command")}
            />
          );
        })}
      </Submenu>
    </>
  );
}

/** Buttons for the selected rows of a table. */
export function BulkActions<T extends Target>({ actions, targets }: { actions: ActionList<T>; targets: T[] }) {
  const availability = useAvailability();
  return withoutFalsy(actions).map((action) => {
    const availabilities = targets.map((target) => availability(action, target)).filter(({ shown }) => shown);
    const disabled = availabilities.every(({ blocked }) => blocked) && availabilities[0]?.blocked;
    return (
      availabilities.length > 0 && (
        <Button key={action.label} icon={action.icon} disabled={disabled} onPress={() => openDialog(action, targets)}>
          {action.label}
        </Button>
      )
    );
  });
}

/**
 * Renders the open action dialog. It is mounted outside the pages, so that the dialog outlives the row or menu that
 * opened it. While no dialog is open, it shows the secrets that actions have returned, such as new tokens, one by one.
 */
export function ActionHost() {
  const openedDialog = dialogStore.useValue();
  const [secret, ...remainingSecrets] = pendingSecrets.useValue();
  const [target, secondTarget] = openedDialog?.targets ?? [];
  const close = () => dialogStore.get() === openedDialog && dialogStore.set(undefined);
  return (
    <>
      {openedDialog && target && !secondTarget && (
        <ActionDialog key={openedDialog.id} action={openedDialog.action} target={target} onClose={close} />
      )}
      {openedDialog && secondTarget && (
        <BulkDialog key={openedDialog.id} action={openedDialog.action} targets={openedDialog.targets} onClose={close} />
      )}
      {secret && !openedDialog && <SecretDialog {...secret} onClose={() => pendingSecrets.set(remainingSecrets)} />}
    </>
  );
}
