// Plays a film once, with pause, step and seek. It imports nothing, because saved outputs and pages embed it.

const FILM_DECK = `<style>
.f{animation-play-state:paused}
svg{display:block;margin:auto;max-width:100%;height:auto}
p{overflow:auto;line-height:1.3;font-weight:600}
.deck{display:flex;flex-wrap:wrap;gap:6px;align-items:center;padding:4px 2px;font-size:12px}
input{flex:1;width:50px}
button{font:inherit;color:inherit;background:none;border:1px solid #8889;border-radius:5px;padding:3px 0;width:66px;cursor:pointer}
</style><div class="deck" part="deck" role="toolbar" aria-label="film"><button aria-description="Show the previous step.">◀ step</button>
<button aria-description="Pause or continue."></button><button aria-description="Show the next step.">step ▶</button>
<input type="range" min="0" aria-label="seek" aria-description="Go to a step."><span></span></div>`;

/** Show a film's SVG in `holder`. With `narrated`, the sentence of the current step is written below it. */
export function playFilm(holder, svg, { narrated, onEnd } = {}) {
  // The names of a film's classes and keyframes must not reach the page.
  const root = holder.attachShadow({ mode: "open" });
  const markup = `${svg}<p part="sentence" aria-live="polite" ${narrated ? "" : "hidden"}></p>${FILM_DECK}`;
  // The content security policy of the web page allows constructed style sheets, but no style elements.
  const styles = /<style>(.*?)<\/style>/gs;
  const sheet = new CSSStyleSheet();
  sheet.replaceSync([...markup.matchAll(styles)].map((each) => each[1]).join(""));
  root.adoptedStyleSheets = [sheet];
  root.innerHTML = markup.replace(styles, "");
  const steps = JSON.parse(root.querySelector("[data-steps]").dataset.steps);
  const [back, play, forward] = root.querySelectorAll("button");
  const slider = root.querySelector("input");
  const end = steps.at(-1).end;
  let [time, since, playing, timer, seen] = [0, 0, false, 0, false];
  const now = () => Math.min(end, time + (playing ? performance.now() - since : 0));
  const current = () => steps.findLastIndex((each) => each.start <= now());
  function go(to, plays) {
    [time, since, playing] = [to, performance.now(), plays && to < end && holder.isConnected];
    for (const part of root.getAnimations()) {
      playing ? part.play() : part.pause();
      part.currentTime = time + part.effect.getTiming().delay;
    }
    const at = current();
    slider.value = at;
    root.querySelector("p").textContent = steps[at].text;
    root.querySelector(".deck span").textContent = `step ${at + 1} of ${steps.length}`;
    play.textContent = playing ? "‖ pause" : "▶ play";
    clearTimeout(timer);
    if (playing) timer = setTimeout(() => go(now(), true), steps[at].end - time + 1);
    else if (plays && holder.isConnected) onEnd?.();
  }
  // In the middle of a step, its messages are in flight.
  const show = (at) => steps[at] && go((steps[at].start + steps[at].end) / 2, false);
  slider.max = steps.length - 1;
  slider.oninput = () => show(Number(slider.value));
  back.onclick = () => show(current() - 1);
  forward.onclick = () => show(current() + 1);
  play.onclick = () => go(now() < end ? now() : 0, !playing);
  root.querySelector(".deck").onclick = () => { seen = true; };
  go(0, false);
  // It starts when it is first seen. Hiding an element resets its animations, so they are set each time.
  new IntersectionObserver((entries) => {
    if (!entries.at(-1).isIntersecting) return;
    go(now(), seen ? playing : !matchMedia("(prefers-reduced-motion: reduce)").matches);
    seen = true;
  }, { threshold: [0, 0.5] }).observe(holder);
}
