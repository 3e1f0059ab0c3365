# Sessions with Slurm's commands read this. It installs the commands, and enters a new directory of /dc/data.
dcctl slurm install "$HOME/links"
[[ :$PATH: = *:$HOME/links:* ]] || PATH=$HOME/links:$PATH
mkdir -m 777 "$DC1/data/$T"
cd "$DC1/data/$T" || return

# states IDS prints the state of each job, or of each task of an array, on one line.
states() { sacct -nXP -o State -j "$1" | cut -d' ' -f1 | paste -sd' '; }

has_states() { [ "$(states "$1")" = "$2" ]; }

# await IDS STATES waits until states prints that.
await() { eventually has_states "$@" || states "$1"; }
