<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Plexus</short>
  <description>The console, NFS, SMB, S3 and the cluster port of a Plexus server, at their default ports.</description>
  <port protocol="tcp" port="443"/>
  <port protocol="tcp" port="445"/>
  <port protocol="tcp" port="2049"/>
  <port protocol="udp" port="2049"/>
  <port protocol="tcp" port="7440"/>
  <port protocol="tcp" port="9000"/>
  <port protocol="tcp" port="9443"/>
</service>
