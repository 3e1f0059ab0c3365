# Ten days later the stored deadlines have taken effect, and what had none is still there.

. "$testdata/0.13/later.sh"

dcctl backup schedule --json | jq -e .on
