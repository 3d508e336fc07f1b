// An extension for JupyterLab and Notebook 7 that shows a live view while the kernel has it, and otherwise its last picture.
//
// A saved notebook contains only the picture as HTML and the widget's id. When reopened, it shows the picture at once,
// and replaces it with the live view if the kernel still has it. Other front ends simply display the HTML.

(() => {
  const KEPT = "application/vnd.agentflow.view+json";
  const WIDGET = "application/vnd.jupyter.widget-view+json";
  const HTML = "text/html";
  /** How long to wait for a live view before showing its picture as a placeholder. */
  const PATIENCE_MS = 600;
  let shared = null;

  /** Return a module that JupyterLab shares with extensions. It is loaded before they are activated. */
  async function module(name) {
    const versions = Object.values(shared[name]);
    const found = versions.find((each) => each.loaded) || versions[0];
    return (await found.get())();
  }

  /** Concatenate the latest pictures of the given views. */
  function pictures(roots) {
    return Array.from(roots, (each) => each.picture || "").join("");
  }

  /** Install the renderer and the save hook in a notebook, and return a disposable that removes the hook. */
  function keeper(Panel, panel, context) {
    const shown = new WeakMap();

    /** One output: the live view, or its picture. */
    class KeptView extends Panel {
      constructor() {
        super();
        this.still = null;
        this.live = null;
        this.roots = [];
        this.waits = true;
        this.model = null;
        this.id = "";
      }

      async renderModel(model) {
        shown.set(model, this);
        this.model = model;
        const { model_id: id } = model.data[KEPT];
        if (!this.still) {
          this.still = panel.content.rendermime.createRenderer(HTML);
          this.still.hide();
          this.addWidget(this.still);
          setTimeout(() => this.giveUp(), PATIENCE_MS);
        }
        await this.still.renderModel(model);
        if (id === this.id) return;
        this.id = id;
        if (!(await this.lives(model)) || this.isDisposed) return;
        if (this.live) this.live.dispose();
        this.live = panel.content.rendermime.createRenderer(WIDGET);
        this.live.hide();
        this.addWidget(this.live);
        new MutationObserver(() => this.choose()).observe(this.live.node, { childList: true, subtree: true });
        const data = { [WIDGET]: { version_major: 2, version_minor: 0, model_id: id } };
        await this.live.renderModel({ data, metadata: {}, trusted: true, setData() {} });
        this.giveUp();
      }

      /** Stop waiting: show the picture until the live view appears. */
      giveUp() {
        this.waits = false;
        this.choose();
      }

      /** Whether the kernel has this view. A fresh output implies it; for a saved one, query the kernel. */
      async lives(model) {
        // JupyterLab cannot look up widgets until the kernel session is ready.
        await context.sessionContext.ready;
        await new Promise((done) => setTimeout(done));
        if (model.data[WIDGET]) return true;
        const kernel = context.sessionContext.session?.kernel;
        if (!kernel) return false;
        const reply = await kernel.requestCommInfo({ target_name: "jupyter.widget" });
        return reply.content.status === "ok" && this.id in reply.content.comms;
      }

      /** Show the view if there is one, else the picture. */
      choose() {
        if (this.isDisposed) return;
        const found = this.live ? [...this.live.node.querySelectorAll(".af-live")] : [];
        if (found.length) this.roots = found;
        if (this.live) this.live.setHidden(!found.length);
        this.still.setHidden(found.length > 0 || this.waits);
      }

      /** Return the picture to save: the latest, unless the output is pinned and its controls have not been used. */
      picture() {
        const stays = this.model.data[KEPT].pinned && !this.roots.some((each) => each.used);
        return (!stays && pictures(this.roots)) || this.model.data[HTML];
      }
    }

    /** Return the data to save for an output. An agentflow widget, alone or in a layout, becomes its picture. */
    function saved(output, node) {
      const { [WIDGET]: widget, ...data } = output.data;
      const view = shown.get(output);
      if (data[KEPT]) return { ...data, [HTML]: view ? view.picture() : data[HTML] };
      const html = widget && node ? pictures(node.querySelectorAll(".af-live")) : "";
      return html ? { ...data, [KEPT]: { model_id: widget.model_id }, [HTML]: html } : output.data;
    }

    /** Replace the widgets in the notebook model, which no other kernel has, with their latest pictures. */
    function keep() {
      panel.content.widgets.forEach(({ model, outputArea }) => {
        for (let i = 0; outputArea && i < model.outputs.length; i += 1) {
          const output = model.outputs.get(i);
          const data = saved(output, outputArea.widgets[i]?.node);
          const same = Object.keys(output.data).length === Object.keys(data).length && output.data[HTML] === data[HTML];
          if (!same) output.setData({ data, metadata: output.metadata });
        }
      });
    }

    // Views look for this class to request pictures from the kernel.
    panel.addClass("af-kept");
    panel.content.rendermime.addFactory({ safe: false, mimeTypes: [KEPT], createRenderer: () => new KeptView() }, -20);
    const saving = (_, state) => { if (state === "started") keep(); };
    context.saveState.connect(saving);
    return { dispose: () => context.saveState.disconnect(saving), isDisposed: false };
  }

  async function get() {
    const { Panel } = await module("@lumino/widgets");
    const plugin = {
      id: "agentflow-cluster:views",
      description: "Keeps the pictures of agentflow's live views in saved notebooks.",
      autoStart: true,
      activate: (app) => {
        app.docRegistry.addWidgetExtension("Notebook", { createNew: (panel, context) => keeper(Panel, panel, context) });
      },
    };
    return () => ({ __esModule: true, default: plugin });
  }

  window._JUPYTERLAB = window._JUPYTERLAB || {};
  window._JUPYTERLAB["agentflow-cluster"] = { get, init: (scope) => { shared = scope; } };
})();
