# Docker's containers and tasks run side by side and share files of /dc. Either daemon may restart.
docker import $IMAGE local
trap 'docker rm --force neighbour' EXIT
docker run --detach --name neighbour --init --volume $WORK:/work --publish 127.0.0.1:8081:80 local httpd -f -h /work
says 'FORWARD DROP' iptables -S FORWARD
says ' 172\.17\.0\.1/' ip -4 address show docker0
get() { busybox wget -qO- http://127.0.0.1:8081/page; }

serve web "image: $IMAGE, network: private, ports: {http: 80}, accept: [client]" \
	"echo task >$WORK/page; /bin/httpd -h $WORK"
serve client "image: $IMAGE, network: private, connect: [web]" 'touch /tmp/same-task'
eventually says '^task$' get
docker exec neighbour sh -c 'echo docker >/work/page'
eventually says '^docker$' inside client 'wget -qO- http://web.svc.dc/page'

systemctl restart dcd
eventually says '^docker$' get
says '10\.0\.2\.15:7770' dcctl node ls
systemctl restart docker
eventually says '^docker$' inside client 'test -e /tmp/same-task; wget -qO- http://web.svc.dc/page'

# What Docker saves is an image.
docker save local >saved.tar
cp saved.tar $WORK
same "$(run saved "image: $WORK/saved.tar" 'test ! -e /etc/debian_version; id -un')" root
