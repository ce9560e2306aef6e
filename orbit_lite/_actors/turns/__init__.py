"""Turns: what user code does to a durable actor is committed as a whole, or leaves nothing.

A turn is a state machine (`phases`), which `DurableTurn` (`turn`) drives. These decisions shape the package:

- Each activation begins with a claim: an entry of the log that gives it an epoch. The store takes a change only from
  the latest epoch and on the current version. So a node that was wrongly taken for dead does no harm, and a commit that
  is sent twice counts once.
- An activation has one write buffer (`buffer`). So reading one's own writes, a rollback and the tentative change of a
  transaction are the same mechanism.
- Rows lie in spaces, whose counts and small headers come with the claim. So `append` needs no `await`, and an
  activation costs the same for any number of rows.
"""
