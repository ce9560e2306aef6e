"""Lets accepted work wait for busy actors without failing or crowding out other calls.

*Accepted work* is saved already, and so must get done: a scheduled call, or a step of a workflow.
"""
