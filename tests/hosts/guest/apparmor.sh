# The host's profile for a path does not attach to the program that an image has at that path.
echo 'profile host-httpd /usr/sbin/httpd flags=(attach_disconnected) { file, signal, deny network, }' >profile
apparmor_parser --replace --skip-cache profile
cp /bin/busybox /usr/sbin/httpd
trap 'rm /usr/sbin/httpd; apparmor_parser --remove profile' EXIT
says 'Permission denied' timeout 60 /usr/sbin/httpd -f -p 127.0.0.1:8080

script='echo hello >/tmp/index.html; /usr/sbin/httpd -p 127.0.0.1:8080 -h /tmp; wget -qO- http://127.0.0.1:8080/'
same "$(run root "image: $IMAGE" "$script")" hello
same "$(run user "image: $IMAGE, user: app" "$script")" hello
serve entered "image: $IMAGE, network: private" true
same "$(inside entered "$script")" hello

# aa-remove-unknown does this to every profile that has no file in /etc/apparmor.d.
echo -n dc-image >/sys/kernel/security/apparmor/.remove
same "$(run unloaded "image: $IMAGE" "$script")" hello
same "$(run docker "image: $IMAGE, docker: true" "$script")" hello
