// Keeps JupyterLab from taking the keys of our controls. It imports nothing, because saved films embed it.

/** Suppress the notebook's shortcuts in the controls inside `holder`, except those that save, run or leave. */
export function keepKeys(holder) {
  const decide = (event) => {
    const isForNotebook = event.ctrlKey || event.metaKey || event.key === "Escape" || (event.key === "Enter" && (event.shiftKey || event.altKey));
    // On an ancestor it would not help: the shortcuts' selectors match the focused element itself.
    event.target.toggleAttribute("data-lm-suppress-shortcuts", !isForNotebook && event.composedPath()[0] !== holder);
  };
  // The window gets a key before the document, where JupyterLab listens.
  holder.addEventListener("focusin", () => window.addEventListener("keydown", decide, true));
  holder.addEventListener("focusout", () => window.removeEventListener("keydown", decide, true));
}
