"""This is the worker's side of `epoch-gateway`.

A third-party library is imported only when one of its clients is fenced.
"""
