# Only Python code uses the merger; see merger.pyx.
