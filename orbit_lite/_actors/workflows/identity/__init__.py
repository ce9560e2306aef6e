"""What tells steps of one name apart: `functions`, `arguments`, and their `origins` if `fields` have changed."""
