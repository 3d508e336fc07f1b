// Keyboard shortcuts. They work only while the view has the focus, and none conflicts with JupyterLab's.

/** Bind keys to buttons. `keys` maps each key to a button's test id. */
export function listen(root, keys) {
  root.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.shiftKey) return;
    if (event.target.closest("select, textarea, input:not([type=range]):not([type=checkbox])")) return;
    const button = keys[event.key] && root.querySelector(`[data-testid="${keys[event.key]}"]`);
    if (!button || button.disabled) return;
    event.preventDefault();
    button.click();
  });
}
