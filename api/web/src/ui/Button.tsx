import type { LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { Button as AriaButton, Tooltip, TooltipTrigger } from "react-aria-components";
import { Link } from "./location";
import { classes, escapeInvisibleInNode } from "./Text";

export interface ButtonProps {
  children?: ReactNode;
  icon?: LucideIcon | undefined;
  /** The accessible name and tooltip of a button that has only an icon. */
  label?: string | undefined;
  variant?: "primary" | "danger" | "quiet" | undefined;
  compact?: boolean | undefined;
  /** Disables the button. A string also gives the reason, which a tooltip shows on hover and focus. */
  disabled?: string | boolean | undefined;
  submit?: boolean;
  autoFocus?: boolean;
  className?: string;
  onPress?: (() => void) | undefined;
  /** The path of a page of the web console. If set, the button is rendered as a link to that page. */
  to?: string;
}

export function Button({ children, icon: Icon, label, variant, compact, disabled, submit, to, ...rest }: ButtonProps) {
  const className = classes("button", variant, compact && "compact", !children && "icon", rest.className);
  // `escapeInvisibleInNode` escapes the invisible characters in the strings of a React node.
  const content = (
    <>
      {Icon && <Icon />}
      {escapeInvisibleInNode(children)}
    </>
  );
  if (to && !disabled)
    return (
      <Link to={to} className={className} aria-label={label}>
        {content}
      </Link>
    );
  const hint = typeof disabled === "string" && disabled ? disabled : children ? undefined : label;
  // A disabled button stays focusable (`aria-disabled`), so that keyboard users can read the reason.
  return (
    <TooltipTrigger delay={400} closeDelay={0} isDisabled={!hint}>
      <AriaButton
        className={className}
        type={submit && !disabled ? "submit" : "button"}
        autoFocus={rest.autoFocus ?? false}
        {...(label && { "aria-label": label })}
        {...(disabled ? { "aria-disabled": true } : rest.onPress && { onPress: rest.onPress })}
      >
        {content}
      </AriaButton>
      <Tooltip className="tooltip" offset={6}>
        {escapeInvisibleInNode(hint)}
      </Tooltip>
    </TooltipTrigger>
  );
}
