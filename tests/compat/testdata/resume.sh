# Resume the jobs of a restored backup. Each that was listed as startable must then be alive or have succeeded, and
# the others must say why not.

dcctl job start --restored --dry-run >"$scratch/plan" || [ $? = 3 ]
startable=$(awk '$3 == "startable" { print $1 }' "$scratch/plan")
[ -n "$startable" ]
dcctl job start --restored --wait-timeout 30s | tee "$scratch/results" || [ $? = 3 ]
for job in $startable; do
	grep -Eq "^$job +[a-z]+ +(started|waiting|paused) " "$scratch/results"
	grep -Eqx 'phase (running|waiting|paused|succeeded)' "jobs/$job/status"
done
[ -z "$(awk '$5 != "startable" && $9 == "-"' jobs/.dc/restored)" ]
