# Print everything, and change nothing. Only n1, n2 and n3 run, so the pieces of the others must be decoded.

. "$testdata/0.14/cluster/restored.sh"

show cat data/wide/.dc/pieces/{file,late} data/narrow/.dc/pieces/file
show slots
