// Keeps the choice of light or dark. This is no module, because it must run before the page is first drawn.
{
  const root = document.documentElement.dataset;
  try {
    root.theme = localStorage.theme ?? '';
  } catch {
    // A browser that forbids storage follows the system.
  }
  document.addEventListener('click', event => {
    if (event.target.id !== 'theme') return;
    const dark = root.theme ? root.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
    root.theme = dark ? 'light' : 'dark';
    try {
      localStorage.theme = root.theme;
    } catch {
      // The choice then lasts until the next reload.
    }
  });
}
