FROM roster-hello AS app
ARG WORD
COPY page /www/page
RUN echo "$WORD" >> /www/page && rm /www/cgi-bin/unhealthy
