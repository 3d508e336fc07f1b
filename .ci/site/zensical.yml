# The configuration of the documentation site. build.py copies it to .out/docs and appends the navigation.
site_name: agentflow
site_description: A cluster you can hold in a notebook
docs_dir: pages
site_dir: site
use_directory_urls: false
extra_css: [site.css]

theme:
  font: false  # the site loads nothing from other servers
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - mdx_truly_sane_lists
  - toc:
      permalink: true
      # The same anchors as on GitHub, where the pages are read too.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [../..]
          options:
            docstring_style: numpy
            docstring_section_style: list
            docstring_options: {warnings: false}
            extensions: [../../.ci/site/defaults.py]
            inherited_members: true
            merge_init_into_class: true
            show_bases: false
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_symbol_type_heading: true
            show_attribute_values: false
            show_labels: false
