"""Implements `kingbus cluster`: `scrub` compares the data of all nodes, and `stopping` shows which nodes can be stopped
safely, or waits until one can.
"""
