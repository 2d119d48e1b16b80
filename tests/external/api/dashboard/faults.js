// Finds unreadable parts of the dashboard as it is laid out. The tests run this in the page.
(() => {
  const parts = (text) => (text.match(/[\d.]+/g) ?? []).map(Number);
  // relative luminance as in WCAG 2
  const luminance = (colour) => {
    const [r, g, b] = parts(colour).slice(0, 3).map((v) => (v / 255 <= 0.03928 ? v / 255 / 12.92 : ((v / 255 + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const ground = (element) => {
    const { backgroundColor } = getComputedStyle(element);
    return parts(backgroundColor)[3] === 0 ? ground(element.parentElement) : backgroundColor;
  };
  const faults = [];
  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) {
    faults.push(`${scrollWidth} px in ${clientWidth}`);
  }
  for (const dialog of [...document.querySelectorAll("dialog[open]")].filter((e) => e.scrollWidth > e.clientWidth)) {
    faults.push(`${dialog.scrollWidth} px in a dialog of ${dialog.clientWidth}`);
  }
  const dark = matchMedia("(prefers-color-scheme: dark)").matches;
  if (dark !== luminance(ground(document.body)) < 0.1) {
    faults.push("the wrong theme");
  }
  const texts = [...document.querySelectorAll("body *")].filter((e) => e.getClientRects().length > 0 && [...e.childNodes].some((n) => n.nodeType === 3 && n.data.trim()));
  for (const element of texts) {
    const [a, b] = [getComputedStyle(element).color, ground(element)].map(luminance).sort((x, y) => y - x);
    if ((a + 0.05) / (b + 0.05) < 4.5) {
      faults.push(`${element.textContent} has a contrast of ${((a + 0.05) / (b + 0.05)).toFixed(1)}`);
    }
  }
  // a phone has no room for every word
  for (const cell of clientWidth > 600 ? texts.filter((e) => e.closest("td")) : []) {
    for (const node of [...cell.childNodes].filter((n) => n.nodeType === 3)) {
      for (const { 0: word, index } of node.data.matchAll(/\b\w{2,20}\b/g)) {
        const range = document.createRange();
        range.setStart(node, index);
        range.setEnd(node, index + word.length);
        if (new Set([...range.getClientRects()].map((rect) => rect.top)).size > 1) {
          faults.push(`the word ${word} is broken`);
        }
      }
    }
  }
  // a text may end in an ellipsis, but a number is neither cut nor spread over two lines
  for (const element of texts.filter((e) => e.closest("td"))) {
    const { overflowX, textOverflow } = getComputedStyle(element);
    const isNumber = element.closest("td").matches(".number");
    const range = document.createRange();
    range.selectNodeContents(element);
    const isCut = element.scrollWidth > element.clientWidth && (isNumber || overflowX === "visible" || textOverflow !== "ellipsis");
    if (isCut || (isNumber && new Set([...range.getClientRects()].map((rect) => rect.top)).size > 1)) {
      faults.push(`the value ${element.textContent} is cut`);
    }
  }
  return faults;
})()
