"""What all simulators are made of. Each adds only its nodes, its faults and its rules.

world     virtual time, chance and the trace
process   an event loop in the world's time, which can be paused and killed, and has a clock of its own
network   messages and calls between processes, and what goes wrong with them
driver    one run from a seed to a report: the faults, their end, and the last checks
"""
