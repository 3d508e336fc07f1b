"""Draws the plots on a Matplotlib axis that the caller provides, with the shapes of their SVG pictures."""
