# Only Python code uses the scan; see append_only_scan.pyx.
