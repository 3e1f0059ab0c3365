# Print everything, and change nothing. Only n1, n2 and n3 run, so the pieces of the others must be decoded.

. "$testdata/0.14/cluster/read.sh"
