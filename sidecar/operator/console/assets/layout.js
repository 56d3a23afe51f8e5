// The order of the cards. The elements themselves move, because Tab and screen readers ignore an order that only CSS gives.
const main = document.querySelector('main');
const usual = [...main.children];
const urgent = usual.filter(card => card.matches('#condition, :has(#regions, #findings)'));

// arrange puts the cluster's condition, the regions and the findings first while the cluster is not well.
export function arrange(troubled) {
  if (main.classList.contains('troubled') === troubled) return;
  const focused = document.activeElement;
  main.classList.toggle('troubled', troubled);
  main.append(...troubled ? new Set([...urgent, ...usual]) : usual);
  focused?.focus({preventScroll: true});
}
