FROM roster-hello
RUN echo built > /www/built
