// Drop-down menus. Their texts may come from users, so control and bidirectional characters are escaped.
import { Check, ChevronRight, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import {
  Menu as AriaMenu,
  MenuItem as AriaMenuItem,
  MenuTrigger,
  Popover,
  Separator,
  SubmenuTrigger,
} from "react-aria-components";
import { escapeInvisible } from "./format";
import { classes, escapeInvisibleInNode } from "./Text";

/** A menu under `trigger`, which is a `Button`. The items are rendered only while it is open. */
export function Menu({ trigger, children }: { trigger: ReactNode; children: ReactNode }) {
  return (
    <MenuTrigger>
      {trigger}
      <Popover className="popover" placement="bottom end" offset={4}>
        <AriaMenu className="menu">{children}</AriaMenu>
      </Popover>
    </MenuTrigger>
  );
}

interface ItemProps {
  label: string;
  icon?: LucideIcon | undefined;
  detail?: ReactNode;
  danger?: boolean | undefined;
  checked?: boolean;
  /** Disables the item. The text is shown as the reason. */
  disabled?: string | undefined;
  onAction?: () => void;
}

export function MenuItem({ label, icon: Icon, detail, danger, checked, disabled, onAction }: ItemProps) {
  const note = disabled ?? detail;
  return (
    <AriaMenuItem
      className={classes("menu-item", danger && "danger")}
      textValue={label}
      isDisabled={Boolean(disabled)}
      {...(onAction && { onAction })}
    >
      {({ hasSubmenu }) => (
        <>
          {Icon && <Icon />}
          <span className="grow">
            {escapeInvisible(label)}
            {note && <small>{escapeInvisibleInNode(note)}</small>}
          </span>
          {checked && <Check role="img" aria-label="chosen" />}
          {hasSubmenu && <ChevronRight />}
        </>
      )}
    </AriaMenuItem>
  );
}

export function Submenu({ label, icon, children }: { label: string; icon?: LucideIcon; children: ReactNode }) {
  return (
    <SubmenuTrigger>
      <MenuItem label={label} icon={icon} />
      <Popover className="popover" offset={4}>
        <AriaMenu className="menu">{children}</AriaMenu>
      </Popover>
    </SubmenuTrigger>
  );
}

export function MenuSeparator() {
  return <Separator />;
}
