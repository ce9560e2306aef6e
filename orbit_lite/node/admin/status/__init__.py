"""What a node reports of itself and its cluster: health, activity and diagnosis."""
