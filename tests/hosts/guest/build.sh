# An image is built with RUN, as root and as a user. It runs, and is the base of another.
setting DCD_NESTED_CONTAINERS=true
mkdir base top
cp $IMAGE base
cat >base/Dockerfile <<'END'
FROM scratch
ADD image.tar /
RUN echo "built by $(id -un)" >/srv/note && chown app /srv/note && rm /usr/sbin/httpd
USER app
RUN echo "and $(id -un)" >>/srv/note
END
dcctl image build --no-cache -t base base
same "$(run base 'image: base' 'test ! -e /usr/sbin/httpd; id -un; cat /srv/note' | xargs)" 'app built by root and app'
printf 'FROM base\nRUN echo again >>/srv/note\n' >top/Dockerfile
dcctl image build --no-cache -t top top
same "$(run top 'image: top' 'tail -n 1 /srv/note')" again
