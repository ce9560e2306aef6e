"""Makes each run of a durable actor's method atomic: all its changes are committed, or none is.

Such a run is a *turn*. It is a state machine (`phases`), which `DurableTurn` (`turn`) drives. These decisions shape the
package:

- Each activation begins with a claim: an entry of the log that gives it an epoch. The store takes a change only from
  the latest epoch and on the current version. So a node that was wrongly taken for dead does no harm, and a commit that
  is sent twice counts once.
- An activation has one write buffer (`buffer`). So reading one's own writes, a rollback and the tentative change of a
  transaction are the same mechanism.
- An actor's rows are grouped in *spaces*, such as one for each collection. The claim returns the row count and a small
  header of each space. So `append` needs no `await`, and an activation costs the same for any number of rows.
"""
