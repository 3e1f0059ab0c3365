# With the gate shut, up runs the project that 0.13 has stored, and run is refused.
file="services: {once: {image: '$(cat data/notes/image)', command: [/program], volumes: ['store:/v']}}
volumes: {store: {}}"
dcctl compose -f - -p project up -d <<<"$file" | awk 'NR > 1 {print $1, $3}'
sed -n 1p jobs/project-once/wait
if said=$(dcctl compose -f - -p project run once <<<"$file" 2>&1); then
	exit 1
fi
grep -o 'compose run needs the formats' <<<"$said"
